package jobs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A scheduleChange changes a schedule that ticks at half past each hour, at 03:10, when no worker has looked since midnight.
type scheduleChange struct {
	missed occurrence.Missed // before the change
	change func(s *occurrence.Schedule)
	want   string // the times of the ticks that are recorded by then
}

const allMissedTicks = "00:30 01:30 02:30"

var scheduleChanges = []scheduleChange{
	{occurrence.MissedLast, func(s *occurrence.Schedule) { s.Cron = "0 * * * *" }, "02:30"},
	{occurrence.MissedAll, func(s *occurrence.Schedule) { s.Cron = "*/30 * * * *" }, allMissedTicks},
	{occurrence.MissedSkip, func(s *occurrence.Schedule) { s.Cron = "0 * * * *" }, ""},
	{occurrence.MissedLast, func(s *occurrence.Schedule) { s.Cron = "@yearly" }, "02:30"},
	{occurrence.MissedLast, func(s *occurrence.Schedule) { s.Cron = "CRON_TZ=UTC 0 30 * * * *" }, "02:30"},
	{occurrence.MissedAll, func(s *occurrence.Schedule) { s.Payload = []byte("2") }, allMissedTicks},
	{occurrence.MissedAll, func(s *occurrence.Schedule) { s.Missed = occurrence.MissedLast }, allMissedTicks},
	{occurrence.MissedLast, func(s *occurrence.Schedule) { s.Missed = occurrence.MissedSkip }, "02:30"},
	{occurrence.MissedSkip, func(s *occurrence.Schedule) { s.Missed = occurrence.MissedAll }, allMissedTicks},
	{occurrence.MissedAll, func(s *occurrence.Schedule) { s.SkipIfUnfinished = true }, allMissedTicks},
	{occurrence.MissedAll, func(s *occurrence.Schedule) { s.Trigger = "renamed" }, allMissedTicks},
	{occurrence.MissedLast, func(s *occurrence.Schedule) { s.Trigger, s.Cron, s.Payload = "renamed", "@daily", []byte("2") }, "02:30"},
}

// setInTx sets a schedule in a transaction, which it rolls back if end is an error. A backend without transactions gets only
// the schedules that would be committed.
func setInTx(ctx context.Context, hd *session.Handle, one occurrence.Schedule, end error) error {
	if !hd.Met[suite.NeedTransactions] {
		if end != nil {
			return end
		}
		return hd.SetSchedule(ctx, occurrence.SetSchedule{Schedule: one})
	}
	return hd.Backend.(store.Transactor).Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		if err := tx.SetSchedule(ctx, occurrence.SetSchedule{Schedule: one}); err != nil {
			return err
		}
		return end
	})
}

func changeDueSchedules(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	var schedules []occurrence.Schedule
	for n, c := range scheduleChanges {
		schedules = append(schedules, occurrence.Schedule{ID: fmt.Sprint(n), Trigger: "poll", Cron: "30 * * * *", Payload: []byte("1"), Missed: c.missed})
		s.MustSchedule(schedules[n])
	}
	s.DB.Clock.Pass(3*time.Hour + 10*time.Minute)
	deployed := s.DB.Handle()
	var want []string
	for n, c := range scheduleChanges {
		one := schedules[n]
		c.change(&one)
		if err := setInTx(t.Context(), deployed, one, model.ErrBody); !errors.Is(err, model.ErrBody) {
			t.Fatalf("change %d, rolled back: %v", n, err)
		}
		var err error
		if n%2 == 1 {
			err = setInTx(t.Context(), deployed, one, nil)
		}
		if err := errors.Join(err, deployed.SetSchedule(t.Context(), occurrence.SetSchedule{Schedule: one})); err != nil {
			t.Fatalf("change %d: %v", n, err)
		}
		for at := range strings.FieldsSeq(c.want) {
			want = append(want, fmt.Sprintf("schedule/%d/1970-01-01T%s:00Z %s %s", n, at, one.Trigger, one.Payload))
		}
	}
	if _, err := s.Store.TickSchedules(t.Context(), countersign.DefaultScope()); err != nil {
		t.Fatalf("tick: %v", err)
	}
	page, err := s.Store.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: countersign.DefaultScope(), Limit: 100})
	var got []string
	for _, o := range page.Occurrences {
		got = append(got, fmt.Sprintf("%s %s %s", o.IdempotencyID, o.Trigger, o.Payload))
	}
	slices.Sort(got)
	slices.Sort(want)
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("the jobs are\n%s\nwant\n%s\n%v", strings.Join(got, "\n"), strings.Join(want, "\n"), err)
	}
}

func keepOtherTriggersSchedule(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	of := func(trigger string) occurrence.Schedule {
		return occurrence.Schedule{ID: "north", Trigger: trigger, Cron: "@daily"}
	}
	expect := func(want, when string) {
		t.Helper()
		all, err := s.Store.ListSchedules(t.Context(), countersign.DefaultScope())
		if err != nil || len(all) != 1 || all[0].Trigger != want {
			t.Fatalf("%s: want the schedule of %s, got %+v, %v", when, want, all, err)
		}
	}
	remove := func(trigger string) {
		t.Helper()
		if err := s.Store.RemoveSchedule(t.Context(), occurrence.RemoveSchedule{ID: "north", Trigger: trigger}); err != nil {
			t.Fatalf("remove the schedule of %s: %v", trigger, err)
		}
	}
	if err := errors.Join(setInTx(t.Context(), s.Store, of("lost"), model.ErrBody), setInTx(t.Context(), s.Store, of("billing"), nil)); errors.Is(err, countersign.ErrRefused) {
		t.Fatalf("a schedule that was rolled back is in the way: %v", err)
	}
	for _, err := range []error{
		s.Store.SetSchedule(t.Context(), occurrence.SetSchedule{Schedule: of("cleanup")}),
		setInTx(t.Context(), s.Store, of("cleanup"), nil),
	} {
		conflict, ok := errors.AsType[*occurrence.ScheduleConflictError](err)
		if !ok || *conflict != (occurrence.ScheduleConflictError{ID: "north", Trigger: "cleanup", Existing: "billing"}) {
			t.Errorf("want a *ScheduleConflictError, got %v", err)
		}
	}
	if err := s.Store.SetSchedule(t.Context(), occurrence.SetSchedule{Scope: countersign.Scope{EventStore: countersign.DefaultScope().EventStore, Namespace: "other"}, Schedule: of("cleanup")}); err != nil {
		t.Errorf("the same id in another queue: %v", err)
	}
	remove("cleanup")
	expect("billing", "after the calls for another trigger")
	remove("billing")
	s.MustSchedule(of("cleanup"))
	if err := s.DB.Handle().SetSchedule(t.Context(), occurrence.SetSchedule{Schedule: of("renamed")}); err != nil {
		t.Errorf("a deployment renames the trigger: %v", err)
	}
	expect("renamed", "after a deployment")
}

func keepConfiguredLimits(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	configure := func(req occurrence.ConfigureTrigger) {
		t.Helper()
		req.Scope, req.Trigger = sample.Queue, "a"
		if _, err := s.Store.ConfigureTrigger(t.Context(), req); err != nil {
			t.Fatalf("configure %+v: %v", req, err)
		}
	}
	rate := occurrence.RateLimit{Count: 100, Period: time.Minute, Burst: 100}
	defined := occurrence.Definition{LiveLeases: 20, AttemptLimit: 5, RateLimit: rate}
	expectAfterJob := func(want occurrence.Settings, when string) {
		t.Helper()
		RecordJob(s, 0, occurrence.RecordOptions{})
		if err := claimDefined(s, defined, 1, when)[0].Complete(t.Context(), s.Store.OccurrenceQueue); err != nil {
			t.Fatalf("%s: complete: %v", when, err)
		}
		triggers, err := s.Store.ReadQueue(t.Context(), sample.Queue)
		if err != nil || len(triggers) != 1 || triggers[0].Settings != want {
			t.Fatalf("%s: want the settings %+v, got %+v, %v", when, want, triggers, err)
		}
	}
	configure(occurrence.ConfigureTrigger{NoRateLimit: true})
	configure(occurrence.ConfigureTrigger{LiveLeases: 1})
	expectAfterJob(occurrence.Settings{LiveLeases: 1, AttemptLimit: 5}, "after the first job")

	defined.LiveLeases = occurrence.DefaultConcurrency
	expectAfterJob(occurrence.Settings{LiveLeases: occurrence.DefaultConcurrency, AttemptLimit: 5}, "after a change in the code")

	configure(occurrence.ConfigureTrigger{LiveLeases: 2})
	defined.LiveLeases = 0
	expectAfterJob(occurrence.Settings{LiveLeases: 2, AttemptLimit: 5}, "after the code has gone from the former default to none")

	defined.LiveLeases, defined.AttemptLimit = 30, 6
	claimDefined(s, defined, 0, "after a deployment")
	configure(occurrence.ConfigureTrigger{LiveLeases: 3})
	expectAfterJob(occurrence.Settings{LiveLeases: 3, AttemptLimit: 6}, "after a change between a deployment and its first job")
}

func keepLimitsOfTenant(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	tenant := tenantScope(1)
	configure := func(req occurrence.ConfigureTrigger) {
		t.Helper()
		req.Scope = tenant
		req.Trigger = "a"
		if _, err := s.Store.ConfigureTrigger(t.Context(), req); err != nil {
			t.Fatalf("configure %+v: %v", req, err)
		}
	}
	// claim takes a new job, or else finds the queue idle.
	claim := func(code occurrence.Definition, hasJob bool, want occurrence.Settings, when string) {
		t.Helper()
		if hasJob {
			if _, err := numberJob.Record(t.Context(), s.Store, 0, &occurrence.RecordOptions{Scope: tenant}); err != nil {
				t.Fatalf("%s: record: %v", when, err)
			}
		}
		req := occurrence.ClaimOccurrences{Scope: tenant, Worker: "w", Lease: occurrence.MaxLease, Definitions: map[string]occurrence.Definition{"a": code}}
		if _, err := s.Store.ClaimOccurrences(t.Context(), req); err != nil {
			t.Fatalf("%s: claim: %v", when, err)
		}
		triggers, err := s.Store.ReadQueue(t.Context(), tenant)
		if err != nil || len(triggers) != 1 || triggers[0].Settings != want {
			t.Fatalf("%s: want the settings %+v, got %+v, %v", when, want, triggers, err)
		}
	}
	rate := occurrence.RateLimit{Count: 100, Period: time.Minute, Burst: 100}
	old := occurrence.Definition{LiveLeases: 20, AttemptLimit: 5}
	next := occurrence.Definition{LiveLeases: 30, AttemptLimit: 6, RateLimit: rate}

	configure(occurrence.ConfigureTrigger{LiveLeases: 20, NoRateLimit: true})
	claim(old, true, occurrence.Settings{LiveLeases: 20, AttemptLimit: 5}, "with the values of the code")
	claim(next, false, occurrence.Settings{LiveLeases: 20, AttemptLimit: 6}, "after a deployment")
	configure(occurrence.ConfigureTrigger{AttemptLimit: 6})
	claim(old, true, occurrence.Settings{LiveLeases: 20, AttemptLimit: 6}, "while the old code still claims")
	claim(next, true, occurrence.Settings{LiveLeases: 20, AttemptLimit: 6}, "with the new code again")

	configure(occurrence.ConfigureTrigger{Reset: true, RateLimit: rate})
	claim(next, true, occurrence.Settings{LiveLeases: 30, AttemptLimit: 6, RateLimit: rate}, "after a reset")
	claim(old, true, occurrence.Settings{LiveLeases: 20, AttemptLimit: 5, RateLimit: rate}, "after a reset and a rollback")
}

// ScheduleCases are about schedules and their ticks.
var ScheduleCases = []suite.Case{
	{Group: "queues", Name: "schedule_skips_ticks_while_one_is_unfinished", Needs: []suite.Need{suite.NeedQueue, suite.NeedSchedules}, Run: skipUnfinishedTicks},
	{Group: "queues", Name: "schedule_moves_on_past_a_late_tick", Needs: []suite.Need{suite.NeedQueue, suite.NeedSchedules}, Run: skipLateTick},
	{Group: "queues", Name: "changed_schedule_records_its_due_ticks_once", Needs: []suite.Need{suite.NeedQueueOperations, suite.NeedSchedules}, Run: changeDueSchedules},
	{Group: "queues", Name: "schedule_belongs_to_its_trigger", Needs: []suite.Need{suite.NeedSchedules}, Run: keepOtherTriggersSchedule},
	{Group: "queues", Name: "configured_limits_hold_until_the_code_changes", Needs: []suite.Need{suite.NeedQueues}, Run: keepConfiguredLimits},
	{Group: "queues", Name: "limits_of_a_tenant_hold_until_they_are_reset", Needs: []suite.Need{suite.NeedQueues}, Run: keepLimitsOfTenant},
}

// mustHaveTicks compares the ids of all jobs in the default queue.
func mustHaveTicks(s *session.Session, want ...string) {
	s.Helper()
	var possible []string // each schedule of these cases ticks at full hours
	for at := time.Unix(0, 0).UTC(); !at.After(s.DB.Clock.Now()); at = at.Add(time.Hour) {
		possible = append(possible, "schedule/a/"+at.Format(time.RFC3339), "schedule/b/"+at.Format(time.RFC3339))
	}
	jobs, err := s.ListJobs(countersign.DefaultScope(), session.JobIDs(countersign.DefaultScope(), "poll", possible...)...)
	var got []string
	for _, o := range jobs {
		got = append(got, o.IdempotencyID)
	}
	slices.Sort(got)
	if err != nil || !slices.Equal(got, want) {
		s.Fatalf("the jobs are %q, want %q; %v", got, want, err)
	}
}

func skipUnfinishedTicks(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	const first, other = "schedule/a/1970-01-01T01:00:00Z", "schedule/b/1970-01-01T02:00:00Z"
	s.MustSchedule(occurrence.Schedule{ID: "a", Trigger: "poll", Cron: "@every 1h", SkipIfUnfinished: true})
	s.TickAfter(time.Hour)
	s.MustSchedule(occurrence.Schedule{ID: "b", Trigger: "poll", Cron: "0 2 * * *", SkipIfUnfinished: true})
	s.TickAfter(time.Hour) // the first one waits
	claimed, err := s.Store.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w", Triggers: []string{"poll"}})
	if err != nil || len(claimed) != 1 || claimed[0].IdempotencyID != first || string(claimed[0].Payload) != "null" {
		t.Fatalf("claim: %+v, %v", claimed, err)
	}
	s.TickAfter(time.Hour) // it runs
	if err := claimed[0].Complete(t.Context(), s.Store.OccurrenceQueue); err != nil {
		t.Fatalf("complete: %v", err)
	}
	s.TickAfter(time.Minute) // skipped ticks don't come later
	mustHaveTicks(s, first, other)
	s.TickAfter(time.Hour)
	mustHaveTicks(s, first, "schedule/a/1970-01-01T04:00:00Z", other)
}

func skipLateTick(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.MustSchedule(occurrence.Schedule{ID: "a", Trigger: "poll", Cron: "@hourly", Missed: occurrence.MissedSkip})
	s.TickAfter(90 * time.Minute)
	s.TickAfter(30 * time.Minute)
	mustHaveTicks(s, "schedule/a/1970-01-01T02:00:00Z")
}

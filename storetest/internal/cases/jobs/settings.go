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

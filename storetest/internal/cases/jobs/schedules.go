package jobs

import (
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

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

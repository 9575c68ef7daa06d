package storetest

import (
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
)

var scheduleCases = []Case{
	{Group: "queues", Name: "schedule_skips_ticks_while_one_is_unfinished", Needs: []Need{needQueue, NeedSchedules}, Run: skipUnfinishedTicks},
	{Group: "queues", Name: "schedule_moves_on_past_a_late_tick", Needs: []Need{needQueue, NeedSchedules}, Run: skipLateTick},
	{Group: "queues", Name: "changed_schedule_records_its_due_ticks_once", Needs: []Need{needQueueOperations, NeedSchedules}, Run: changeDueSchedules},
	{Group: "queues", Name: "schedule_belongs_to_its_trigger", Needs: []Need{NeedSchedules}, Run: keepOtherTriggersSchedule},
	{Group: "queues", Name: "configured_limits_hold_until_the_code_changes", Needs: []Need{NeedQueues}, Run: keepConfiguredLimits},
}

// mustHaveTicks compares the ids of all jobs in the default queue.
func (s *session) mustHaveTicks(want ...string) {
	s.Helper()
	var possible []string // each schedule of these cases ticks at full hours
	for at := time.Unix(0, 0).UTC(); !at.After(s.db.clock.Now()); at = at.Add(time.Hour) {
		possible = append(possible, "schedule/a/"+at.Format(time.RFC3339), "schedule/b/"+at.Format(time.RFC3339))
	}
	jobs, err := s.listJobs(countersign.DefaultScope(), jobIDs(countersign.DefaultScope(), "poll", possible...)...)
	var got []string
	for _, o := range jobs {
		got = append(got, o.IdempotencyID)
	}
	slices.Sort(got)
	if err != nil || !slices.Equal(got, want) {
		s.Fatalf("the jobs are %q, want %q; %v", got, want, err)
	}
}

func skipUnfinishedTicks(t T, h Harness) {
	s := newSession(t, h)
	const first, other = "schedule/a/1970-01-01T01:00:00Z", "schedule/b/1970-01-01T02:00:00Z"
	s.mustSchedule(occurrence.Schedule{ID: "a", Trigger: "poll", Cron: "@every 1h", SkipIfUnfinished: true})
	s.tickAfter(time.Hour)
	s.mustSchedule(occurrence.Schedule{ID: "b", Trigger: "poll", Cron: "0 2 * * *", SkipIfUnfinished: true})
	s.tickAfter(time.Hour) // the first one waits
	claimed, err := s.store.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w", Triggers: []string{"poll"}})
	if err != nil || len(claimed) != 1 || claimed[0].IdempotencyID != first || string(claimed[0].Payload) != "null" {
		t.Fatalf("claim: %+v, %v", claimed, err)
	}
	s.tickAfter(time.Hour) // it runs
	if err := claimed[0].Complete(t.Context(), s.store.OccurrenceQueue); err != nil {
		t.Fatalf("complete: %v", err)
	}
	s.tickAfter(time.Minute) // skipped ticks don't come later
	s.mustHaveTicks(first, other)
	s.tickAfter(time.Hour)
	s.mustHaveTicks(first, "schedule/a/1970-01-01T04:00:00Z", other)
}

func skipLateTick(t T, h Harness) {
	s := newSession(t, h)
	s.mustSchedule(occurrence.Schedule{ID: "a", Trigger: "poll", Cron: "@hourly", Missed: occurrence.MissedSkip})
	s.tickAfter(90 * time.Minute)
	s.tickAfter(30 * time.Minute)
	s.mustHaveTicks("schedule/a/1970-01-01T02:00:00Z")
}

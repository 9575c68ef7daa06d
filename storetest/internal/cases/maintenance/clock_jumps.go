package storetest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
)

// clockJumpCases test that a store recovers after its clock was wrong for a moment.
var clockJumpCases = []Case{
	{"queues", "schedule_recovers_from_a_wrong_clock", []Need{needQueue, NeedSchedules}, tickAfterJumps},
	{"queues", "rate_limit_recovers_from_a_wrong_clock", []Need{NeedQueues}, limitRateAfterJump},
	{"retention", "new_messages_are_handled_after_a_wrong_clock", []Need{NeedOwners, NeedAnswers, NeedRetention}, pruneDuringJump},
}

// takeTicks completes the jobs of the trigger "poll", and compares them with the ticks of schedule "a" at these times.
func (s *session) takeTicks(want ...time.Time) {
	s.Helper()
	var got, ids []string
	for {
		claimed, err := s.store.ClaimOccurrences(s.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w", Triggers: []string{"poll"}})
		if err != nil {
			s.Fatalf("claim: %v", err)
		}
		if len(claimed) == 0 {
			break
		}
		got = append(got, claimed[0].IdempotencyID)
		if err := claimed[0].Complete(s.Context(), s.store.OccurrenceQueue); err != nil {
			s.Fatalf("complete: %v", err)
		}
	}
	for _, at := range want {
		ids = append(ids, "schedule/a/"+at.Format(time.RFC3339))
	}
	if !slices.Equal(got, ids) {
		s.Fatalf("at %v the new jobs are %q, want %q", s.db.clock.Now(), got, ids)
	}
}

func tickAfterJumps(t T, h Harness) {
	s := newSession(t, h)
	s.db.clock.pass(2 * year)
	start := s.db.clock.Now().Truncate(time.Hour)
	hour := func(n time.Duration) time.Time { return start.Add(n * time.Hour) }
	hourly := occurrence.Schedule{ID: "a", Trigger: "poll", Cron: "@hourly", Missed: occurrence.MissedAll}
	s.mustSchedule(hourly)
	s.tickAfter(time.Hour)
	s.takeTicks(hour(1))

	// After a clock that was behind, nothing is made up for from before the schedule began.
	s.tickAfter(-year)
	s.tickAfter(year + 2*time.Hour)
	s.takeTicks(hour(2), hour(3))

	// After one that was ahead, it goes on from its last right tick, also after a restart.
	hourly.Missed = occurrence.MissedLast
	s.mustSchedule(hourly)
	s.tickAfter(year)
	s.takeTicks(hour(3).Add(year))
	s.tickAfter(-year + time.Hour)
	s.takeTicks(hour(4))
	s.db.clock.pass(time.Hour)
	s.store = s.db.handle()
	s.mustSchedule(hourly)
	s.tickAfter(0)
	s.takeTicks(hour(5))

	// The tick that has run early does not run again.
	s.tickAfter(year - 3*time.Hour)
	s.takeTicks(hour(2).Add(year))
	s.tickAfter(time.Hour)
	s.takeTicks()
	s.tickAfter(time.Hour)
	s.takeTicks(hour(4).Add(year))
}

func limitRateAfterJump(t T, h Harness) {
	s := newSession(t, h)
	_, err := s.store.RegisterTriggers(t.Context(), registerTriggers(anyPayload("a")))
	if err == nil {
		_, err = s.store.ConfigureTrigger(t.Context(), occurrence.ConfigureTrigger{Scope: work1, Trigger: "a", RateLimit: occurrence.RateLimit{Count: 1, Period: time.Hour}})
	}
	for n := 0; n < 5 && err == nil; n++ {
		_, err = s.store.RecordOccurrences(t.Context(), workOf(work1, "a", fmt.Sprint(n)))
	}
	if err != nil {
		t.Fatalf("prepare: %v", err)
	}
	for _, step := range []struct {
		passed time.Duration
		want   int
	}{{year, 1}, {-time.Second, 0}, {-year + time.Hour, 1}, {time.Minute, 0}, {time.Hour, 1}} {
		s.db.clock.pass(step.passed)
		claimed, err := s.store.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: work1, Worker: "w", Max: 10})
		for _, job := range claimed {
			err = errors.Join(err, job.Complete(t.Context(), s.store.OccurrenceQueue))
		}
		if err != nil || len(claimed) != step.want {
			t.Fatalf("after the clock has moved by %v, %d jobs have begun, want %d; %v", step.passed, len(claimed), step.want, err)
		}
	}
}

func pruneDuringJump(t T, h Harness) {
	s := newSession(t, h)
	deliver := func(id string, published time.Time, want string) {
		t.Helper()
		committed, err := s.handleAt("orders", id, published)
		if got := ending(committed.Duplicate, err); got != want {
			t.Errorf("owner: want message %q to be %s, it was %s: %v", id, want, got, err)
		}
		isKnown := true
		_, err = once.Do(t.Context(), databaseOf(s.store), once.Message{Handler: "orders", ID: id, PublishedAt: published}, func(context.Context, onceTx) (int, error) {
			isKnown = false
			return 0, nil
		})
		if got := ending(isKnown, err); got != want {
			t.Errorf("once: want message %q to be %s, it was %s: %v", id, want, got, err)
		}
	}
	s.db.clock.pass(1000 * time.Hour)
	first := s.db.clock.Now()
	deliver("z", first, "handled")
	s.db.clock.pass(time.Hour)
	last := s.db.clock.Now()
	deliver("a", last, "handled") // the order of the ids is not that of the times

	s.db.clock.pass(year)
	deliver("meanwhile", last.Add(time.Second), "handled")
	if p := s.prune(retention.Policy{Answers: 30 * day, Inbox: 30 * day}); p.Answers != 2 || p.Inbox != 2 {
		t.Errorf("want two answers and two inbox records deleted, got %+v", p)
	}
	s.db.clock.pass(-year + time.Minute)
	deliver("z", first, "too old")
	deliver("a", last, "too old")
	deliver("meanwhile", last.Add(time.Second), "known")
	deliver("late", last.Add(time.Millisecond), "handled")
	deliver("new", s.db.clock.Now(), "handled")
}

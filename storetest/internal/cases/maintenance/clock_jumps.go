package maintenance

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
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// ClockJumpCases test that a store recovers after its clock was wrong for a moment.
var ClockJumpCases = []suite.Case{
	{Group: "queues", Name: "schedule_recovers_from_a_wrong_clock", Needs: []suite.Need{suite.NeedQueue, suite.NeedSchedules}, Run: tickAfterJumps},
	{Group: "queues", Name: "rate_limit_recovers_from_a_wrong_clock", Needs: []suite.Need{suite.NeedQueues}, Run: limitRateAfterJump},
	{Group: "retention", Name: "new_messages_are_handled_after_a_wrong_clock", Needs: []suite.Need{suite.NeedOwners, suite.NeedAnswers, suite.NeedRetention}, Run: pruneDuringJump},
}

// takeTicks completes the jobs of the trigger "poll", and compares them with the ticks of schedule "a" at these times.
func takeTicks(s *session.Session, want ...time.Time) {
	s.Helper()
	var got, ids []string
	for {
		claimed, err := s.Store.ClaimOccurrences(s.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w", Triggers: []string{"poll"}})
		if err != nil {
			s.Fatalf("claim: %v", err)
		}
		if len(claimed) == 0 {
			break
		}
		got = append(got, claimed[0].IdempotencyID)
		if err := claimed[0].Complete(s.Context(), s.Store.OccurrenceQueue); err != nil {
			s.Fatalf("complete: %v", err)
		}
	}
	for _, at := range want {
		ids = append(ids, "schedule/a/"+at.Format(time.RFC3339))
	}
	if !slices.Equal(got, ids) {
		s.Fatalf("at %v the new jobs are %q, want %q", s.DB.Clock.Now(), got, ids)
	}
}

func tickAfterJumps(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.DB.Clock.Pass(2 * sample.Year)
	start := s.DB.Clock.Now().Truncate(time.Hour)
	hour := func(n time.Duration) time.Time { return start.Add(n * time.Hour) }
	hourly := occurrence.Schedule{ID: "a", Trigger: "poll", Cron: "@hourly", Missed: occurrence.MissedAll}
	s.MustSchedule(hourly)
	s.TickAfter(time.Hour)
	takeTicks(s, hour(1))

	// After a clock that was behind, nothing is made up for from before the schedule began.
	s.TickAfter(-sample.Year)
	s.TickAfter(sample.Year + 2*time.Hour)
	takeTicks(s, hour(2), hour(3))

	// After one that was ahead, it goes on from its last right tick, also after a restart.
	hourly.Missed = occurrence.MissedLast
	s.MustSchedule(hourly)
	s.TickAfter(sample.Year)
	takeTicks(s, hour(3).Add(sample.Year))
	s.TickAfter(-sample.Year + time.Hour)
	takeTicks(s, hour(4))
	s.DB.Clock.Pass(time.Hour)
	s.Store = s.DB.Handle()
	s.MustSchedule(hourly)
	s.TickAfter(0)
	takeTicks(s, hour(5))

	// The tick that has run early does not run again.
	s.TickAfter(sample.Year - 3*time.Hour)
	takeTicks(s, hour(2).Add(sample.Year))
	s.TickAfter(time.Hour)
	takeTicks(s)
	s.TickAfter(time.Hour)
	takeTicks(s, hour(4).Add(sample.Year))
}

func limitRateAfterJump(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	_, err := s.Store.RegisterTriggers(t.Context(), sample.RegisterTriggers(sample.AnyPayload("a")))
	if err == nil {
		_, err = s.Store.ConfigureTrigger(t.Context(), occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", RateLimit: occurrence.RateLimit{Count: 1, Period: time.Hour}})
	}
	for n := 0; n < 5 && err == nil; n++ {
		_, err = s.Store.RecordOccurrences(t.Context(), sample.WorkOf(sample.Queue, "a", fmt.Sprint(n)))
	}
	if err != nil {
		t.Fatalf("prepare: %v", err)
	}
	for _, step := range []struct {
		passed time.Duration
		want   int
	}{{sample.Year, 1}, {-time.Second, 0}, {-sample.Year + time.Hour, 1}, {time.Minute, 0}, {time.Hour, 1}} {
		s.DB.Clock.Pass(step.passed)
		claimed, err := s.Store.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w", Max: 10})
		for _, job := range claimed {
			err = errors.Join(err, job.Complete(t.Context(), s.Store.OccurrenceQueue))
		}
		if err != nil || len(claimed) != step.want {
			t.Fatalf("after the clock has moved by %v, %d jobs have begun, want %d; %v", step.passed, len(claimed), step.want, err)
		}
	}
}

func pruneDuringJump(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	deliver := func(id string, published time.Time, want string) {
		t.Helper()
		committed, err := handleAt(s, "orders", id, published)
		if got := ending(committed.Duplicate, err); got != want {
			t.Errorf("owner: want message %q to be %s, it was %s: %v", id, want, got, err)
		}
		isKnown := true
		_, err = once.Do(t.Context(), session.DatabaseOf(s.Store), once.Message{Handler: "orders", ID: id, PublishedAt: published}, func(context.Context, session.OnceTx) (int, error) {
			isKnown = false
			return 0, nil
		})
		if got := ending(isKnown, err); got != want {
			t.Errorf("once: want message %q to be %s, it was %s: %v", id, want, got, err)
		}
	}
	s.DB.Clock.Pass(1000 * time.Hour)
	first := s.DB.Clock.Now()
	deliver("z", first, "handled")
	s.DB.Clock.Pass(time.Hour)
	last := s.DB.Clock.Now()
	deliver("a", last, "handled") // the order of the ids is not that of the times

	s.DB.Clock.Pass(sample.Year)
	deliver("meanwhile", last.Add(time.Second), "handled")
	if p := s.Prune(retention.Policy{Answers: 30 * sample.Day, Inbox: 30 * sample.Day}); p.Answers != 2 || p.Inbox != 2 {
		t.Errorf("want two answers and two inbox records deleted, got %+v", p)
	}
	s.DB.Clock.Pass(-sample.Year + time.Minute)
	deliver("z", first, "too old")
	deliver("a", last, "too old")
	deliver("meanwhile", last.Add(time.Second), "known")
	deliver("late", last.Add(time.Millisecond), "handled")
	deliver("new", s.DB.Clock.Now(), "handled")
}

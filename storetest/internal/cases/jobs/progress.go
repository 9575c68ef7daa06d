package storetest

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
)

// progressCases are about what a job keeps while it fails: its steps, and its place.
var progressCases = []Case{
	{Group: "steps", Name: "a_new_result_resets_the_attempts", Needs: []Need{NeedQueues, NeedReceipts}, Run: resetAttempts},
	{Group: "queues", Name: "held_job_counts_nothing_and_keeps_its_key", Needs: []Need{NeedJobs}, Run: holdJob},
	{Group: "queues", Name: "compensation_keeps_its_order_key", Needs: []Need{NeedJobs}, Run: compensateInOrder},
	{Group: "queues", Name: "compensation_shares_the_limits_of_its_job", Needs: []Need{NeedJobs}, Run: compensateWithinLimits},
}

func resetAttempts(t T, h Harness) {
	f := newFlow(t, h, work1)
	const limit = 3
	if _, err := f.store.ConfigureTrigger(t.Context(), occurrence.ConfigureTrigger{Scope: work1, Trigger: f.job.Trigger(), AttemptLimit: limit}); err != nil {
		t.Fatalf("configure: %v", err)
	}
	runs := 0
	steps := []occurrence.Handler{
		func(ctx context.Context, job occurrence.Claimed) error {
			_, err := f.count(ctx, job, "count", &runs)
			return err
		},
	}
	if f.canSell {
		steps = append(steps, func(ctx context.Context, job occurrence.Claimed) error {
			_, err := f.sell(ctx, job, func() {})
			return err
		})
	}
	if f.canTest(NeedLedger) {
		steps = append(steps, func(ctx context.Context, job occurrence.Claimed) error {
			_, err := ack.Call(ctx, f.store, job, "call", func(context.Context, string) (int, error) { return 1, nil }, nil)
			return err
		})
	}
	failsAfter := func(n int) occurrence.Handler {
		return func(ctx context.Context, job occurrence.Claimed) error {
			for _, step := range steps[:n] {
				if err := step(ctx, job); err != nil {
					return err
				}
			}
			return errFlow
		}
	}
	attempts := 0
	var failingSince time.Time
	for n := range len(steps) + 1 {
		for failures := 1; failures < limit; failures++ {
			attempts++
			o := f.expect(occurrence.Waiting, attempts, failsAfter(n))
			if got := o.Attempt - o.UncountedAttempts; got != failures {
				t.Fatalf("after %d steps: want %d attempts that count, got %d", n, failures, got)
			}
			isFirstFailure := failures == 1
			if o.FailingSince.Before(failingSince) || o.FailingSince.After(failingSince) != isFirstFailure {
				t.Fatalf("after %d steps and %d failures: the job is failing since %v, and before it was since %v", n, failures, o.FailingSince, failingSince)
			}
			failingSince = o.FailingSince
			f.db.clock.pass(occurrence.FirstRetry << (failures - 1)) // the back-off has begun again too
		}
	}
	f.expect(occurrence.Quarantined, attempts+1, failsAfter(len(steps)))
	f.retry()
	if o := f.read(); o.Attempt != 0 || o.UncountedAttempts != 0 {
		t.Errorf("after an operator's retry, the job has %d attempts, of which %d don't count", o.Attempt, o.UncountedAttempts)
	}
}

func holdJob(t T, h Harness) {
	s := newSession(t, h)
	defined := occurrence.Definition{AttemptLimit: 1}
	first := s.recordJob(0, occurrence.RecordOptions{ID: "first", OrderKey: "key"})
	s.recordJob(0, occurrence.RecordOptions{ID: "second", OrderKey: "key"})
	var since time.Time
	for _, wait := range []time.Duration{time.Second, time.Hour, occurrence.LongestRetry} {
		job := s.claimDefined(defined, 1, "when the held job is due")[0]
		for range 2 { // as after a lost reply
			s.failJob(occurrence.FailOccurrence{Lease: job.Lease, Error: "no fit", Hold: true})
		}
		o := s.readJob(first.ID)
		if since.IsZero() {
			since = o.HeldSince
		}
		if o.State != occurrence.Waiting || o.Attempt != 0 || o.LastError != "no fit" || since.IsZero() || !o.HeldSince.Equal(since) {
			t.Fatalf("want the job held since %v without an attempt, got %+v", since, o)
		}
		s.claimDefined(defined, 0, "while the first job of the key is held")
		s.db.clock.pass(wait)
	}
	job := s.claimDefined(defined, 1, "after the longest interval")[0]
	if err := job.Complete(t.Context(), s.store.OccurrenceQueue); err != nil {
		t.Fatalf("complete: %v", err)
	}
	if o := s.readJob(first.ID); !o.HeldSince.IsZero() {
		t.Errorf("a completed job is held since %v", o.HeldSince)
	}
	s.claimDefined(defined, 1, "after the held job has ended")
}

// claimWithCompensations claims as a worker with OnGiveUp does. want are the ids, with "undo " before those of compensations.
func (s *session) claimWithCompensations(d occurrence.Definition, when string, want ...string) []occurrence.Claimed {
	s.Helper()
	d.GivesUp = true
	definitions := map[string]occurrence.Definition{"a": d, occurrence.GiveUpTrigger("a"): {}}
	claimed, err := s.store.ClaimOccurrences(s.Context(), occurrence.ClaimOccurrences{Scope: work1, Worker: "w", Max: 100, Definitions: definitions})
	var got []string
	for _, job := range claimed {
		if job.Trigger != "a" {
			job.IdempotencyID = "undo " + job.IdempotencyID
		}
		got = append(got, job.IdempotencyID)
	}
	if err != nil || !slices.Equal(got, want) {
		s.Fatalf("%s: want the jobs %q, got %q, %v", when, want, got, err)
	}
	return claimed
}

func (s *session) completeJob(job occurrence.Claimed) {
	s.Helper()
	if err := job.Complete(s.Context(), s.store.OccurrenceQueue); err != nil {
		s.Fatalf("complete a job: %v", err)
	}
}

func compensateInOrder(t T, h Harness) {
	s := newSession(t, h)
	d := occurrence.Definition{AttemptLimit: 1}
	for i := range 3 {
		s.recordJob(0, occurrence.RecordOptions{ID: fmt.Sprint(i), OrderKey: "key"})
	}
	job := s.claimWithCompensations(d, "at first", "0")[0]
	s.failJob(occurrence.FailOccurrence{Lease: job.Lease})
	undo := s.claimWithCompensations(d, "after a failure", "undo 0")[0]
	s.recordJob(0, occurrence.RecordOptions{ID: "other", OrderKey: "other key"})
	s.completeJob(s.claimWithCompensations(d, "while the compensation runs", "other")[0])
	s.failJob(occurrence.FailOccurrence{Lease: undo.Lease})
	s.claimWithCompensations(d, "while the compensation waits for its next attempt")
	s.db.clock.pass(occurrence.FirstRetry)
	s.completeJob(s.claimWithCompensations(d, "when that is due", "undo 0")[0])

	s.claimWithCompensations(d, "after the compensation", "1")
	s.db.clock.pass(2 * occurrence.DefaultLease)
	undo = s.claimWithCompensations(d, "after a crash in the last attempt", "undo 1")[0]
	s.failJob(occurrence.FailOccurrence{Lease: undo.Lease, Never: true})
	job = s.claimWithCompensations(d, "after the compensation was quarantined", "2")[0]
	if !s.canTest(needQueueOperations) {
		return
	}
	if _, err := s.store.RetryQuarantined(t.Context(), occurrence.RetryQuarantined{Scope: work1, ID: undo.ID, Operator: "ann"}); err != nil {
		t.Fatalf("retry: %v", err)
	}
	s.claimWithCompensations(d, "while a job of its key runs")
	s.completeJob(job)
	s.claimWithCompensations(d, "after that job", "undo 1")
}

func compensateWithinLimits(t T, h Harness) {
	s := newSession(t, h)
	d := occurrence.Definition{AttemptLimit: 1, LiveLeases: 1, RateLimit: occurrence.RateLimit{Count: 3, Period: time.Hour, Burst: 3}}
	for i := range 3 {
		s.recordJob(0, occurrence.RecordOptions{ID: fmt.Sprint(i)})
	}
	job := s.claimWithCompensations(d, "at first", "0")[0]
	s.failJob(occurrence.FailOccurrence{Lease: job.Lease})
	undo := s.claimWithCompensations(d, "with room for one", "undo 0")[0]
	s.claimWithCompensations(d, "while the compensation runs")
	s.completeJob(undo)
	job = s.claimWithCompensations(d, "after the compensation", "1")[0]
	s.failJob(occurrence.FailOccurrence{Lease: job.Lease})
	s.claimWithCompensations(d, "after two jobs and a compensation have used up the rate")
	s.db.clock.pass(21 * time.Minute)
	s.claimWithCompensations(d, "with one more token", "undo 1")
}

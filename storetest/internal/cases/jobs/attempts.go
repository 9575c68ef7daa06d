package jobs

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// AttemptCases are about what a store tells operators of a job's attempts.
var AttemptCases = []suite.Case{
	{Group: "queues", Name: "running_attempt_has_the_time_of_its_claim", Needs: []suite.Need{suite.NeedJobs}, Run: keepTimeOfClaim},
	{Group: "queues", Name: "attempts_are_counted_across_retries", Needs: []suite.Need{suite.NeedJobs, suite.NeedQueueOperations}, Run: countAllAttempts},
	{Group: "steps", Name: "a_call_has_its_error_while_it_is_in_doubt", Needs: []suite.Need{suite.NeedQueues, suite.NeedReceipts, suite.NeedLedger}, Run: keepErrorOfCall},
}

func keepTimeOfClaim(t suite.T, h suite.Harness) {
	f := newFlow(t, h, sample.Queue)
	expect := func(when string, want time.Time) {
		t.Helper()
		if got := f.read().ClaimedAt; !got.Equal(want) {
			t.Fatalf("%s: want the job claimed at %v, got %v", when, want, got)
		}
	}
	claimedAt := func(job occurrence.Claimed) time.Time { return job.LeaseUntil.Add(-occurrence.DefaultLease) }
	expect("before a claim", time.Time{})

	f.DB.Clock.Pass(time.Second)
	job := f.claim("w")
	expect("after a claim", claimedAt(job))
	f.DB.Clock.Pass(time.Second)
	if _, err := f.Store.RenewLease(t.Context(), occurrence.RenewLease{Scope: sample.Queue, Lease: job.Lease}); err != nil {
		t.Fatalf("renew: %v", err)
	}
	expect("after a renewal", claimedAt(job))

	f.DB.Clock.Pass(2 * occurrence.DefaultLease)
	job = f.claim("another")
	expect("after a takeover", claimedAt(job))
	failJob(f.Session, occurrence.FailOccurrence{Lease: job.Lease})
	expect("after a failure", time.Time{})

	f.DB.Clock.Pass(occurrence.LongestRetry)
	completeJob(f.Session, f.claim("w"))
	expect("after the completion", time.Time{})
}

func countAllAttempts(t suite.T, h suite.Harness) {
	f := newFlow(t, h, sample.Queue)
	expect := func(when string, want int) {
		t.Helper()
		if got, isExact := f.read().AllAttempts(); got != want || !isExact {
			t.Fatalf("%s: want exactly %d attempts, got %d, exact: %t", when, want, got, isExact)
		}
	}
	for attempts := 2; attempts <= 4; attempts += 2 {
		failJob(f.Session, occurrence.FailOccurrence{Lease: f.claim("w").Lease})
		f.DB.Clock.Pass(occurrence.LongestRetry)
		failJob(f.Session, occurrence.FailOccurrence{Lease: f.claim("w").Lease, Never: true})
		expect("in quarantine", attempts)
		f.retry()
		expect("after a retry", attempts)
	}
	completeJob(f.Session, f.claim("w"))
	expect("after the completion", 5)
}

func keepErrorOfCall(t suite.T, h suite.Harness) {
	f := newFlow(t, h, sample.Queue)
	const text = "no answer for card 4242"
	charge := func(ctx context.Context, job occurrence.Claimed) error {
		loseAnswer := func(context.Context, string) (int, error) { return 0, ack.Safe(errors.New(text)) }
		_, err := ack.Call(ctx, f.Store, job, "charge", loseAnswer, nil)
		return err
	}
	expect := func(when, want string) {
		t.Helper()
		if got := jobstep.ByName(f.read().Receipts)["charge"].Error; got != want {
			t.Fatalf("%s: want the error %q, got %q", when, want, got)
		}
	}
	f.expect(occurrence.Waiting, 0, charge)
	expect("after the call", text)
	f.DB.Clock.Pass(occurrence.LongestRetry)
	f.expect(occurrence.Waiting, 0, charge)
	expect("after the next run", text)

	record, err := f.Store.GetEvidence(t.Context(), jobstep.CallKey(f.id, "charge"))
	if err == nil {
		_, err = ack.Resolve(t.Context(), f.Store, ack.Resolution{Record: record, Operator: "ann", Reason: "asked", Absent: true})
	}
	if err != nil {
		t.Fatalf("resolve: %v", err)
	}
	expect("after the doubt", "")
}

package simulation

import (
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign/occurrence"
)

// A skewedClock differs from the clock of the processes by a fixed time.
type skewedClock time.Duration

func (c skewedClock) Now() time.Time { return time.Now().Add(time.Duration(c)) }

// The settings of the triggers. The job of "poison" fails each time.
var settings = map[string]occurrence.Settings{
	"handle": {LiveLeases: 3, AttemptLimit: 1000},
	"poison": {LiveLeases: 1, AttemptLimit: 2},
}

// checkJobs is called after each commit that writes jobs. It compares what has changed with the
// state machine of the contract.
func (w *world) checkJobs() {
	page, err := w.db.ListOccurrences(context.Background(), occurrence.ListOccurrences{Scope: jobs})
	if err != nil {
		w.fail("%v", err)
	}
	now, live := w.clock().Now().Truncate(time.Microsecond), map[string]int{}
	for _, job := range page.Occurrences {
		if job.LeaseUntil.After(now) {
			live[job.Trigger]++
		}
	}
	for _, job := range page.Occurrences {
		w.mu.Lock()
		before, known := w.jobs[job.ID]
		w.jobs[job.ID] = job
		w.mu.Unlock()
		if !known {
			before.State = occurrence.Waiting
		}
		if wrong := checkStep(before, job, now, live[job.Trigger]); wrong != "" {
			w.fail("job %s: %s: from %s to %s", job.IdempotencyID, wrong, describe(before), describe(job))
		}
	}
}

// checkStep returns what is wrong with one change of a job, or "".
func checkStep(before, after occurrence.Occurrence, now time.Time, live int) string {
	limits := settings[after.Trigger]
	isClaimed := after.State == occurrence.InProgress && (before.State != after.State || before.Worker != after.Worker || before.Epoch != after.Epoch)
	isRetried := before.State == occurrence.Quarantined && after.RetriedBy != before.RetriedBy
	switch {
	case isRetried && (after.Attempt != 0 || after.EarlierAttempts != before.EarlierAttempts+before.Attempt):
		return "a retry has lost attempts"
	case isRetried:
		return ""
	case after.EarlierAttempts != before.EarlierAttempts:
		return "only a retry changes the earlier attempts"
	case isClaimed && !after.ClaimedAt.Equal(now), !isClaimed && after.State == occurrence.InProgress && !after.ClaimedAt.Equal(before.ClaimedAt):
		return "its attempt does not have the time of its claim"
	case after.State != occurrence.InProgress && !after.ClaimedAt.IsZero():
		return "it has the time of an attempt that has ended"
	case !before.EndedAt.IsZero() && after.State != before.State:
		return "it had ended"
	case after.Attempt > limits.AttemptLimit, after.State == occurrence.Quarantined && after.Attempt < limits.AttemptLimit:
		return "the attempt limit was not kept"
	case after.State == occurrence.Completed && before.State == occurrence.Waiting:
		return "it was completed without a lease"
	case after.State == occurrence.Cancelled && before.State == occurrence.InProgress && after.Epoch == before.Epoch+1:
		return "" // the new epoch fences the worker
	case !isClaimed && (after.Epoch != before.Epoch || after.Attempt > before.Attempt):
		return "only a claim begins an attempt"
	case !isClaimed:
		return ""
	case after.Epoch != before.Epoch+1 || after.Attempt != before.Attempt+1:
		return "a claim counts one epoch and one attempt"
	case before.DueAt.After(now) || before.LeaseUntil.After(now):
		return "it was claimed too early"
	case !after.LeaseUntil.Equal(now.Add(lease)):
		return "the lease does not follow the database's clock"
	case live > limits.LiveLeases:
		return "its trigger has too many leases"
	}
	return ""
}

func describe(o occurrence.Occurrence) string {
	return fmt.Sprintf("%s (attempt %d, epoch %d)", o.State, o.Attempt, o.Epoch)
}

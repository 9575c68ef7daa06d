package inspect

import (
	"time"

	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
)

// A JobWait says why a job waits.
type JobWait struct {
	Reason       jobwait.Wait
	FailingSince time.Time // only if it is retrying
	IsPaused     bool      // its trigger is
	LosesLeases  bool      // it is retrying because its workers die, so its LastError is empty or an old one

	Limit    LimitWait // zero unless a named limit keeps it from beginning
	Deadlock Deadlock  // zero unless it is a flow in one
}

// A Deadlock is flows that wait for each other, because the order keys of parents and children form a cycle.
type Deadlock struct {
	Flows   int
	Unbegun string // the id of one of them that has never run. No step can keep it from being cancelled
}

// WaitOf returns why a job waits, as far as its public fields tell. They show no rate limit and no order. An adapter can leave
// FailingSince zero, so the counters are consulted too.
func WaitOf(o occurrence.Occurrence, now time.Time) JobWait {
	if o.State == occurrence.InProgress {
		if !o.FailingSince.IsZero() || (o.LastError != "" && IsRepeatedAttempt(o)) {
			return JobWait{Reason: jobwait.Retrying}
		}
		return JobWait{}
	}
	facts := jobwait.Facts{
		IsHeld:    !o.HeldSince.IsZero(),
		Stored:    jobwait.Wait(o.WaitReason),
		HasFailed: !o.FailingSince.IsZero() || (o.LastError != "" && hasOnlyCountedClaims(o)),
		IsLater:   o.DueAt.After(now),
	}
	w := JobWait{Reason: facts.Wait()}
	if w.Reason == jobwait.Retrying {
		w.FailingSince = FailingSince(o, now)
	}
	return w
}

// hasOnlyCountedClaims reports whether a job was never postponed, put to sleep, held, given back or retried by an operator.
func hasOnlyCountedClaims(o occurrence.Occurrence) bool { return o.Epoch == uint64(o.Attempt) }

// IsRepeatedAttempt reports whether the attempt before that of a running job has failed or lost its lease, as far as the counters prove it.
func IsRepeatedAttempt(o occurrence.Occurrence) bool {
	return o.Attempt-o.UncountedAttempts > 1 && hasOnlyCountedClaims(o)
}

// FailingSince returns since when a job that fails has been failing.
//
// A job lacks that time if an adapter or a release before 1d212f7b has failed it, or if a late answer to a call has ended its series of
// failures. If the job has done nothing but fail, it counts from when it could first have run. Otherwise it may have slept for weeks,
// so it counts only from when its next attempt was due.
func FailingSince(o occurrence.Occurrence, now time.Time) time.Time {
	switch {
	case !o.FailingSince.IsZero():
		return o.FailingSince
	case hasOnlyCountedClaims(o) && o.NotBefore.After(o.RecordedAt) && o.NotBefore.Before(now): // an operator can have run it earlier
		return o.NotBefore
	case hasOnlyCountedClaims(o) && !o.NotBefore.After(o.RecordedAt):
		return o.RecordedAt
	case !o.DueAt.IsZero() && o.DueAt.Before(now):
		return o.DueAt
	}
	return now
}

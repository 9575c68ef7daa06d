package backfill

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/failurelog"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// Releases before 1d212f7b store neither why a job waits, nor since when it fails. This file derives both from what they have stored.

// waitColumns are what this file needs, beside the key, the trigger and the phase.
const waitColumns = "idempotency_id attempt epoch failed last_error recorded_at not_before due_at acts"

// withWaitFacts returns the row of a job with the reason of its wait and the time of its first failure, and whether one was missing.
func withWaitFacts(row schema.OccurrenceRow, now time.Time) (_ schema.OccurrenceRow, isChanged bool) {
	acts := row.DecodeActs()
	switch {
	case len(row.Acts) > 0 && !json.Valid(row.Acts):
		return row, false
	case lacksReason(row):
		acts.Wait = reasonInWords(acts.WaitsFor)
	case lacksFirstFailure(row):
		acts.FailingSince = inspect.FailingSince(row.Occurrence, now)
	default:
		return row, false
	}
	row.Acts = failurelog.Marshal(acts)
	return row, true
}

// lacksReason reports whether a run that has not failed has delayed a job without storing why.
func lacksReason(row schema.OccurrenceRow) bool {
	return row.Phase == schema.Delayed && row.Epoch > 0 && !row.Failed && row.DecodeActs().Wait == ""
}

// lacksFirstFailure reports whether an unfinished job is failing, and its release has kept only the last error.
func lacksFirstFailure(row schema.OccurrenceRow) bool {
	acts := row.DecodeActs()
	if row.Phase > schema.Leased || acts.Failures != "" || !acts.FailingSince.IsZero() || !acts.HeldSince.IsZero() {
		return false
	}
	job := row.Occurrence
	job.UncountedAttempts = acts.Uncounted
	isRunningAgain := row.Phase == schema.Leased && inspect.IsRepeatedAttempt(job) // its claim has reset Failed
	return row.Failed || (isRunningAgain && row.LastError != "")
}

// reasonInWords returns the reason that the WaitsFor of a flow stands for. The texts are those of release 1d212f7b.
func reasonInWords(waitsFor string) jobwait.Wait {
	switch {
	case strings.HasPrefix(waitsFor, "the end of the sleep"):
		return jobwait.Sleeping
	case strings.HasPrefix(waitsFor, "signal "):
		return jobwait.Signal
	case strings.HasPrefix(waitsFor, "the child"), strings.HasPrefix(waitsFor, "the end of its "):
		return jobwait.Children
	case waitsFor == "a call that is in doubt":
		return jobwait.InDoubt
	}
	return jobwait.Scheduled
}

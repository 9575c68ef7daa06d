package backfill

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/failurelog"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Releases before 1d212f7b store neither why a job waits, nor since when it fails. This file derives both from what they have stored.

// waitColumns are what this file needs, beside the key, the trigger and the phase.
const waitColumns = "idempotency_id attempt epoch failed last_error recorded_at not_before due_at acts"

var stepAt = table.NewQuery(schema.EffectReceiptTable, "event_store namespace occurrence effect", "")

// withWaitFacts returns the row of a job with the reason of its wait and the time of its first failure, and whether one was missing.
// steps are those of [readSteps].
func withWaitFacts(row schema.OccurrenceRow, steps []receipt.Receipt, now time.Time) (_ schema.OccurrenceRow, isChanged bool) {
	acts := row.DecodeActs()
	switch {
	case len(row.Acts) > 0 && !json.Valid(row.Acts):
		return row, false
	case lacksReason(row) && acts.WaitsFor != "":
		acts.Wait = reasonInWords(acts.WaitsFor)
	case lacksReason(row):
		acts.Wait = reasonInSteps(steps, row.Epoch)
	case lacksFirstFailure(row):
		acts.FailingSince = inspect.FailingSince(row.Occurrence, now)
	default:
		return row, false
	}
	row.Acts = failurelog.Marshal(acts)
	return row, true
}

// readSteps returns the sleeps and calls of those jobs that lack a reason. The results of steps can be large, so it reads the keys first.
func readSteps(ctx context.Context, r driver.Reader, scopes map[int64]countersign.Scope, jobs []schema.OccurrenceRow) (map[jobqueue.JobKey][]receipt.Receipt, error) {
	byID := map[string]jobqueue.JobKey{}
	var keys []receipt.Key
	for _, job := range jobs {
		if scope, hasQueue := scopes[job.Queue]; hasQueue && lacksReason(job) {
			id := occurrence.ID(scope, job.Trigger, job.IdempotencyID)
			byID[id] = jobqueue.KeyOf(job)
			keys = append(keys, receipt.Key{Namespace: jobstep.Namespace(scope), Occurrence: id})
		}
	}
	if len(byID) == 0 {
		return nil, nil
	}
	found := table.Find(stepAt)
	err := jobqueue.ReceiptKeys.Each(ctx, r, jobqueue.ReceiptsOf(keys), func(step receipt.Receipt) bool {
		if kind, _, _ := jobstep.Parse(step.Key.Effect); kind == jobstep.Sleep || kind == jobstep.Call {
			found.Add(step)
		}
		return true
	})
	if err != nil || found.LookUps.Len() == 0 {
		return nil, err
	}
	err = r.Read(ctx, &found.Read)
	steps := map[jobqueue.JobKey][]receipt.Receipt{}
	for step := range found.Each {
		job := byID[step.Key.Occurrence]
		steps[job] = append(steps[job], step)
	}
	return steps, err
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

// reasonInSteps returns what the run of an epoch has left a job waiting for.
func reasonInSteps(steps []receipt.Receipt, epoch uint64) jobwait.Wait {
	isSleep := func(r receipt.Receipt) bool {
		kind, _, _ := jobstep.Parse(r.Key.Effect)
		return kind == jobstep.Sleep && r.Epoch == epoch
	}
	isOpenCall := func(r receipt.Receipt) bool {
		kind, _, _ := jobstep.Parse(r.Key.Effect)
		return kind == jobstep.Call && jobstep.DecodeNote(r.Response).State == jobstep.Open
	}
	switch {
	case slices.ContainsFunc(steps, isSleep):
		return jobwait.Sleeping
	case slices.ContainsFunc(steps, isOpenCall):
		return jobwait.InDoubt
	}
	return jobwait.Scheduled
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

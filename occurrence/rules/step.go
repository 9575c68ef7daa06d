package rules

import (
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	receiptrules "github.com/countersign/countersign/receipt/rules"
)

// DecideStep decides what a receipt with a [receipt.Step] does to its job, in an adapter that has both jobs and receipts. job is the
// item whose id is the request's Occurrence, or nil. plan is the result of [receiptrules.DecideRecord].
//
// After an error, write nothing. Otherwise write the item if the decision says so, in the transaction of the receipt.
func DecideStep(job *Item, req receipt.RecordEffect, plan receiptrules.Plan, now time.Time) (Decision, error) {
	kind, _, _ := jobstep.Parse(req.Key.Effect)
	lease := occurrence.Lease{ID: req.Occurrence, Epoch: req.Epoch, Worker: req.Step.Worker, Number: req.Step.Number}
	isSleep := req.Step.Sleep > 0
	switch {
	case !jobstep.IsStep(req.Key) || kind.IsOfFlow() || req.ResponseSubject != "":
		return Decision{}, &countersign.MalformedError{Field: "effect", Reason: "is not a step of a job"}
	case job == nil || job.Scope != jobstep.Scope(req.Namespace):
		return Decision{}, &occurrence.UnknownOccurrenceError{ID: req.Occurrence}
	case isSleep && plan.AlreadyRecorded && plan.Receipt.Epoch == req.Epoch: // it has released its job before, and the answer was lost
		return repeated(*job)
	case !job.holds(lease):
		return job.lost(lease)
	}
	decision := Decision{Item: *job}
	if !plan.AlreadyRecorded {
		decision, _ = DecideProgress(*job) // it refuses nothing
	}
	if !isSleep {
		return decision, nil
	}
	const noAttemptLimit = 0 // a release with a time never counts
	decision, err := DecideRelease(decision.Item, occurrence.ReleaseOccurrence{Lease: lease, Until: now.Add(req.Step.Sleep)}, noAttemptLimit, now)
	decision.Item.WaitReason = string(jobwait.Sleeping)
	return decision, err
}

package jobs

import (
	"cmp"
	"math"
	"time"

	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
)

// decideRelease is [queuerules.DecideRelease] for a caller that can have had a setback. That changes what operators see of the job,
// and can change its position, but never its attempts.
func decideRelease(i queuerules.Item, req occurrence.ReleaseOccurrence, setback jobwait.Setback, limit int, now time.Time) (queuerules.Decision, error) {
	req.Uncounted = req.Uncounted || setback.IsOutage
	if setback.Yields {
		req.Delay = 0
	}
	d, err := queuerules.DecideRelease(i, req, limit, now)
	if err != nil || d.Item.Failed { // it was postponed too often, which is a failure of its own
		return d, err
	}
	d.Item.IsRequeued = d.Item.IsRequeued || setback.Yields
	if setback.Wait == jobwait.InDoubt {
		d.Item.WaitReason = string(jobwait.InDoubt)
		d.Item.LastError = cmp.Or(repeat.ErrorText(setback.Error, occurrence.MaxErrorBytes), d.Item.LastError)
	}
	if setback.Wait != jobwait.Retrying {
		return d, nil
	}
	failed, err := queuerules.DecideFail(i, occurrence.FailOccurrence{Lease: req.Lease, Error: setback.Error}, math.MaxInt, now)
	failed.Item.Attempt = d.Item.Attempt
	failed.Item.Postponed = d.Item.Postponed
	failed.Item.DueAt = d.Item.DueAt
	failed.Item.IsRequeued = d.Item.IsRequeued
	d.Item = failed.Item
	return d, err
}

package jobs

import (
	"context"
	"errors"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/jobhost"
	"github.com/countersign/countersign/occurrence"
)

// ClaimOccurrences implements [occurrence.Queue].
func (q *Queues) ClaimOccurrences(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	req.Scope = queueOf(req.Scope)
	if err := q.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	if q.workers == nil {
		return q.claimer.Claim(ctx, req)
	}
	leases := jobhost.Leases{Worker: req.Worker, Find: func(ctx context.Context) ([]jobhost.Lease, error) {
		return q.workers.FindLeases(ctx, req.Scope, req.Worker)
	}}
	port.MarksOf(ctx).Link.OfferLeases(leases)
	claimed, err := q.claimer.Claim(ctx, req)
	if unknown, ok := errors.AsType[*occurrence.UnknownOutcomeError](err); ok {
		return nil, &occurrence.UnknownOutcomeError{Op: unknown.Op, Err: leases.Attach(unknown.Err)}
	}
	return claimed, err
}

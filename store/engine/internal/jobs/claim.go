package jobs

import (
	"context"

	"github.com/countersign/countersign/occurrence"
)

// ClaimOccurrences implements [occurrence.Queue].
func (q *Queues) ClaimOccurrences(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	req.Scope = queueOf(req.Scope)
	if err := q.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	return q.claimer.Claim(ctx, req)
}

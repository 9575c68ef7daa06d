package prune

import (
	"context"
	"maps"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/outbox"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
)

// reservedOwners deletes the owners of message keys whose messages are all pruned, also if an older release has pruned them.
func (p *pruning) reservedOwners(ctx context.Context) (end bool, err error) {
	if p.policy.Effects == 0 {
		return true, nil
	}
	empty, next, err := outbox.FindEmptyReserved(ctx, p.db, p.next.Name, p.limit(prunedAtOnce))
	p.next.Name = next
	if err != nil || len(empty) == 0 {
		return next == "", err
	}
	return next == "", p.change(ctx, func(ctx context.Context, tx driver.Tx) error {
		free, err := ownerrows.LockFree(ctx, tx, slices.Values(empty)) // a locked one is about to get a message
		if err != nil {
			return err
		}
		return outbox.DeleteIfEmpty(ctx, tx, maps.Values(free))
	})
}

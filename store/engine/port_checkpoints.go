package engine

import (
	"context"

	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/store/engine/internal/projections"
)

var (
	_ checkpoints.Port = (*storePort)(nil)
	_ checkpoints.Port = (*txPort)(nil)
)

// Checkpoints implements [checkpoints.Port].
func (p *storePort) Checkpoints() checkpoints.Store { return projections.Batches(p.store.Projections) }

// Checkpoints implements [checkpoints.Port].
func (p *txPort) Checkpoints() checkpoints.Store { return projections.Batches(p.tx.Projections) }

// DeferCheckpoint implements [checkpoints.Port].
func (o *operations) DeferCheckpoint(
	ctx context.Context, name string, fence uint64, read *checkpoints.Backlog, next proof.Checkpoint,
) (bool, error) {
	return projections.DeferCheckpoint(ctx, o.db, name, fence, read, next)
}

// ReadUnlistedOwners implements [checkpoints.Port].
func (o *operations) ReadUnlistedOwners(ctx context.Context) ([]string, error) {
	return projections.ReadUnlistedOwners(ctx, o.db)
}

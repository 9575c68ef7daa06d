package engine

import (
	"context"

	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine/internal/outbox"
)

// SettleManyEffects lets a relay settle many owners in one transaction: see [outbox.SettleMany]. Package port
// can't name its types, so package relay declares the method itself.
func (o *operations) SettleManyEffects(ctx context.Context, all []relay.SettleEffects, given [][]relay.Publication) ([]error, error) {
	return outbox.SettleMany(ctx, o.relays, all, given)
}

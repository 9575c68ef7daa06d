package outbox

import (
	"context"
	"slices"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A relay for some kinds finds an owner only by a mark or a lease of one of these kinds. So one of
// them must have the kind of the owner's first queued effect. Relays see to that when they settle.
// This file does so when somebody else has recorded the receipt.

// RouteOwners lets the relay for each owner's first queued effect find the owner. The transaction
// must have locked the owners.
func RouteOwners(ctx context.Context, tx driver.Tx, owners []int64) error {
	if len(owners) == 0 {
		return nil
	}
	owners = slices.Compact(slices.Sorted(slices.Values(owners)))
	first := FindFirstQueued(owners)
	known := table.Find(relayLeaseOf)
	for _, owner := range owners {
		known.Add(schema.RelayLeaseRow{Owner: owner})
	}
	if err := tx.Read(ctx, &first.Read, &known.Read); err != nil {
		return err
	}
	leaseOf := map[int64]schema.RelayLeaseRow{}
	for lease := range known.Each {
		leaseOf[lease.Owner] = lease
	}
	marks := table.Put(schema.MarkTable)
	leases := table.Put(schema.RelayLeaseTable)
	for effect := range first.Each {
		switch lease := leaseOf[effect.Owner]; {
		case lease.At.IsZero():
			// With the time of the commit, a repetition writes the same mark.
			marks.Add(ownerrows.MarkOf(effect))
		case lease.Kind != effect.Kind:
			lease.Kind = effect.Kind
			leases.Add(lease)
		}
	}
	if marks.Rows.Len()+leases.Rows.Len() > 0 {
		tx.Notify(ownerrows.EffectsNotice)
	}
	return tx.Write(ctx, marks.Write, leases.Write)
}

// FindFirstQueued returns the read for the first queued effect of each owner.
func FindFirstQueued(owners []int64) *table.Read[schema.EffectRow] {
	first := table.Find(firstQueued)
	first.Limit = 1
	for _, owner := range owners {
		first.Add(schema.EffectRow{Owner: owner, Phase: schema.EffectQueued})
	}
	return first
}

// RouteAfterReceipts routes the owners for whose earlier effects the batch has written receipts.
func RouteAfterReceipts(ctx context.Context, tx driver.Tx, b *ownerrows.Batch) error {
	var owners []int64
	for _, r := range b.Requests {
		for _, receipt := range r.Plan.Receipts {
			isNew := slices.ContainsFunc(r.Plan.Effects, func(e durable.Effect) bool { return e.ID == receipt.EffectID })
			if r.Writes() && !isNew {
				owners = append(owners, b.Owners[r.Touch.Owner].Key)
			}
		}
	}
	return RouteOwners(ctx, tx, owners)
}

package outbox

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Route stores the queue entries of locked owners whose first queued effect may have changed. It writes only those
// that differ from the stored ones, which before has by the owners' keys.
func Route(ctx context.Context, tx driver.Tx, owners []schema.OwnerRow, before map[int64]schema.QueueEntry, now time.Time) error {
	if len(owners) == 0 {
		return nil
	}
	first, err := ReadFirstQueued(ctx, tx, owners)
	if err != nil {
		return err
	}
	entries := table.Update(schema.OwnerTable, ownerrows.SetQueueEntry)
	for i := range owners {
		owner := &owners[i]
		if owner.Route(first[owner.Key].Effect, now) {
			tx.Notify(ownerrows.EffectsNotice)
		}
		if owner.QueueEntry != before[owner.Key] {
			entries.Add(*owner)
		}
	}
	return tx.Write(ctx, entries.Write)
}

// EntriesOf returns the queue entries of owners as they are now, for [Route].
func EntriesOf(owners ...schema.OwnerRow) map[int64]schema.QueueEntry {
	entries := make(map[int64]schema.QueueEntry, len(owners))
	for _, owner := range owners {
		entries[owner.Key] = owner.QueueEntry
	}
	return entries
}

// ReadFirstQueued returns the first queued effect of each owner that has one, by the owner's key.
func ReadFirstQueued(ctx context.Context, db driver.Reader, owners []schema.OwnerRow) (map[int64]schema.EffectRow, error) {
	if len(owners) == 0 {
		return nil, nil
	}
	read := table.Find(queuedStates)
	read.Limit = 1
	for _, owner := range owners {
		read.Add(schema.EffectRow{Owner: owner.Key, Phase: schema.EffectQueued})
	}
	err := db.Read(ctx, &read.Read)
	first := make(map[int64]schema.EffectRow, read.Found.Len())
	for row := range read.Each {
		first[row.Owner] = row
	}
	return first, err
}

// RouteAfterReceipts routes the owners for whose earlier effects the batch has written receipts.
func RouteAfterReceipts(ctx context.Context, tx driver.Tx, b *ownerrows.Batch, now time.Time) error {
	var before map[int64]schema.QueueEntry
	for _, r := range b.Requests {
		o := b.Owners[r.Touch.Owner]
		for _, receipt := range r.Plan.Receipts {
			if !r.Writes() || slices.ContainsFunc(r.Plan.Effects, func(e durable.Effect) bool { return e.ID == receipt.EffectID }) {
				continue
			}
			if _, isKnown := before[o.Key]; !isKnown {
				txn.Put(&before, o.Key, o.QueueEntry)
			}
			o.Release(o.Slice.Effects[receipt.EffectID])
		}
	}
	var owners []schema.OwnerRow
	for _, o := range b.Order {
		if _, hasReceipts := before[o.Key]; hasReceipts {
			owners = append(owners, o.OwnerRow)
		}
	}
	return Route(ctx, tx, owners, before, now)
}

package outbox

import (
	"context"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// route stores the queue entries of locked owners whose first queued effect may have changed.
func route(ctx context.Context, tx driver.Tx, owners []schema.OwnerRow, now time.Time) error {
	first, err := ReadFirstQueued(ctx, tx, owners)
	if err != nil {
		return err
	}
	for i := range owners {
		distrustGiven(&owners[i])
		if owners[i].Route(first[owners[i].Key].Effect, now) {
			tx.Notify(ownerrows.EffectsNotice)
		}
	}
	return tx.Write(ctx, table.Update(schema.OwnerTable, ownerrows.SetQueueEntry, owners...).Write)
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
	return firstByOwner(read), err
}

// firstByOwner returns the result of a read with one effect for each owner, by the owners' keys.
func firstByOwner(read *table.Read[schema.EffectRow]) map[int64]schema.EffectRow {
	first := make(map[int64]schema.EffectRow, read.Found.Len())
	for row := range read.Each {
		first[row.Owner] = row
	}
	return first
}

// RouteAfterReceipts routes the owners for whose earlier effects the batch has written receipts.
func RouteAfterReceipts(ctx context.Context, tx driver.Tx, b *ownerrows.Batch, now time.Time) error {
	var owners []schema.OwnerRow
	for _, o := range b.Order {
		for _, e := range o.Ended {
			o.Release(e)
		}
		if len(o.Ended) > 0 {
			owners = append(owners, o.OwnerRow)
		}
	}
	if len(owners) == 0 {
		return nil
	}
	return route(ctx, tx, owners, now)
}

package outbox

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/durable"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var moveEffect = table.Setting(&schema.OutboxTable.Table, "phase accepted_at")

// effectWrites are what a transaction does to effects. Its methods change the owner's row only in memory.
type effectWrites struct {
	now      time.Time
	receipts ownerrows.Receipts
	moved    *table.Write[schema.EffectRow]
	reasons  []schema.ParkedRow
}

func newEffectWrites(now time.Time) *effectWrites {
	return &effectWrites{now: eventrules.Microseconds(now), receipts: ownerrows.NewReceipts(), moved: table.Update(schema.OutboxTable, moveEffect)}
}

// end records a receipt under the owner's current fence.
func (w *effectWrites) end(owner *schema.OwnerRow, e durable.Effect, receiptID string, result relay.Result) {
	w.receipts.Add(owner, e, durable.Receipt{
		ID: receiptID, EffectID: e.ID, Outcome: result.Outcome, RecordedAt: owner.Position, Fence: owner.Fence, Payload: schema.EmptyPayload(),
	}, w.now)
	owner.Release(e)
	if result.Outcome == durable.Rejected && result.Reason != "" { // the row for its reason is resolved from the start
		reason := repeat.ErrorText(result.Reason, relay.MaxErrorBytes)
		w.reasons = append(w.reasons, schema.ParkedRow{Owner: owner.Key, Effect: e.ID, ParkedAt: w.now, Error: reason, ResolvedAt: w.now})
	}
}

// queue makes a delayed or parked effect a queued one.
func (w *effectWrites) queue(owner *schema.OwnerRow, e durable.Effect) {
	w.moved.Add(schema.EffectRow{Owner: owner.Key, Effect: e, Phase: schema.EffectQueued})
	owner.Release(e)
}

// park leaves an effect to an operator. A message holds its key meanwhile, unless another one does so already.
func (w *effectWrites) park(owner *schema.OwnerRow, e durable.Effect, reason string) parkReport {
	w.moved.Add(schema.EffectRow{Owner: owner.Key, Effect: e, Phase: schema.EffectParked})
	w.reasons = append(w.reasons, schema.ParkedRow{Owner: owner.Key, Effect: e.ID, ParkedAt: w.now, Error: repeat.ErrorText(reason, relay.MaxErrorBytes)})
	if owner.HasKey() && owner.HeldAt == 0 {
		owner.HeldAt = e.AcceptedAt
	}
	return parkReport{ownerKey: owner.Key, owner: owner.ID, effect: e.ID, reason: reason, holdsKey: owner.HeldAt == e.AcceptedAt}
}

// write writes them after some others. The operator who has retried a parked effect before stays recorded.
func (w *effectWrites) write(ctx context.Context, tx driver.Tx, others ...driver.Write) error {
	reasons := table.Put(schema.ParkedTable)
	if len(w.reasons) > 0 {
		before := table.Find(parkedByID, w.reasons...)
		if err := tx.Read(ctx, &before.Read); err != nil {
			return err
		}
		earlier := before.Rows()
		for _, row := range w.reasons {
			reasons.Add(keepOperator(row, earlier))
		}
	}
	return tx.Write(ctx, slices.Concat(others, w.receipts.Writes(), []driver.Write{w.moved.Write, reasons.Write})...)
}

// writeAndRoute also stores the queue entries of the locked owners.
func (w *effectWrites) writeAndRoute(ctx context.Context, tx driver.Tx, owners []schema.OwnerRow, others ...driver.Write) error {
	if err := w.write(ctx, tx, others...); err != nil {
		return err
	}
	return route(ctx, tx, owners, w.now)
}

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

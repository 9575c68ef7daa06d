package outbox

import (
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	ownerrules "github.com/countersign/countersign/durable/rules"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// The erasure of a tenant first rejects its pending messages, and deletes them later. In between, they still lead to what their
// receivers have stored, and the ledger gets the outcome that it may be waiting for.

const messagesErasedAtOnce = 100

func unknownErasure(err error) error { return &audit.UnknownOutcomeError{Err: err} }

// RejectAll is the port's RejectEffects.
func RejectAll(ctx context.Context, r *Relays, effects []inspect.EffectRef) (leased []inspect.EffectRef, err error) {
	for batch := range slices.Chunk(effects, messagesErasedAtOnce) {
		var held []inspect.EffectRef
		err := txn.Run(ctx, r.db, func(ctx context.Context, tx driver.Tx) (err error) {
			held, err = reject(ctx, tx, batch)
			return err
		}, unknownErasure)
		if err != nil {
			return nil, err
		}
		leased = append(leased, held...)
		r.changed(ownerrows.EffectsNotice)
	}
	return leased, nil
}

// reject is the body of a transaction. The locks of the owners order it with claims, so no relay gets a message that it rejects.
func reject(ctx context.Context, tx driver.Tx, effects []inspect.EffectRef) (leased []inspect.EffectRef, err error) {
	effects = slices.SortedStableFunc(slices.Values(effects), func(a, b inspect.EffectRef) int { return strings.Compare(a.Owner, b.Owner) })
	b := &ownerrows.Batch{Rows: new(txn.RowCache), IsEager: true}
	for _, e := range effects {
		b.Requests = append(b.Requests, rejectionOf(e))
	}
	if err := b.Read(ctx, tx); err != nil {
		return nil, err
	}
	owners := map[string]schema.OwnerRow{}
	for _, o := range b.Order {
		if o.Slice.Head != nil && o.Closed != schema.OwnerErased {
			owners[o.ID] = o.OwnerRow
		}
	}
	rows, err := readMessages(ctx, tx, owners, effects)
	if err != nil {
		return nil, err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return nil, err
	}
	for i, e := range effects {
		row := rows[e]
		switch request := b.Requests[i]; {
		case row.Phase == 0: // it is gone, or has a receipt
		case isLeased(row, owners[e.Owner].QueueEntry, now):
			leased = append(leased, e)
		default:
			request.Decide(&b.Owners[e.Owner].Slice)
			if request.Err != nil {
				return nil, request.Err
			}
		}
	}
	now = eventrules.Microseconds(now)
	if err := b.Write(ctx, tx, now); err != nil {
		return nil, err
	}
	return leased, RouteAfterReceipts(ctx, tx, b, now)
}

// rejectionOf returns the request for a receipt. For an owner's effect its id is random, because a user can have given
// the effect's id to another receipt.
func rejectionOf(e inspect.EffectRef) *ownerrows.Request {
	receipt := durable.TerminalReceipt{ID: e.ID, EffectID: e.ID, Outcome: durable.Rejected, Payload: schema.EmptyPayload()}
	if !reserved.IsOwner(e.Owner) {
		receipt.ID = rand.Text()
	}
	return &ownerrows.Request{
		Touch: ownerrules.Touch{Owner: e.Owner, Effects: []string{e.ID}},
		Rule: func(s ownerrules.Slice) (ownerrules.Plan, error) {
			return ownerrules.DecideReceipt(s, durable.RecordReceipt{Owner: e.Owner, Fence: s.Head.Fence, Receipt: receipt})
		},
	}
}

// isLeased reports whether a relay may be publishing a message.
func isLeased(e schema.EffectRow, entry schema.QueueEntry, now time.Time) bool {
	return e.Phase == schema.EffectQueued && entry.IsLeased(now) && e.AcceptedAt <= entry.Lease.Given
}

// readMessages returns those of some messages that exist, without their payloads.
func readMessages(
	ctx context.Context, tx driver.Tx, owners map[string]schema.OwnerRow, effects []inspect.EffectRef,
) (map[inspect.EffectRef]schema.EffectRow, error) {
	messages := table.Find(effectStates)
	for _, e := range effects {
		if owner, exists := owners[e.Owner]; exists {
			messages.Add(schema.EffectRow{Owner: owner.Key, Effect: durable.Effect{ID: e.ID}})
		}
	}
	ids := map[int64]string{}
	for _, owner := range owners {
		ids[owner.Key] = owner.ID
	}
	err := tx.Read(ctx, &messages.Read)
	rows := map[inspect.EffectRef]schema.EffectRow{}
	for row := range messages.Each {
		rows[inspect.EffectRef{Owner: ids[row.Owner], ID: row.ID}] = row
	}
	return rows, err
}

// DeleteAll is the port's DeleteEffects. It deletes what [EraseMessage] does, and the reserved owners that have become empty.
func DeleteAll(ctx context.Context, r *Relays, effects []inspect.EffectRef) error {
	if err := ledger.SaveOutcomesOf(ctx, r.db, effects); err != nil {
		return err
	}
	for batch := range slices.Chunk(effects, messagesErasedAtOnce) {
		err := txn.Run(ctx, r.db, func(ctx context.Context, tx driver.Tx) error { return deleteBatch(ctx, tx, batch) }, unknownErasure)
		if err != nil {
			return err
		}
	}
	return nil
}

func deleteBatch(ctx context.Context, tx driver.Tx, effects []inspect.EffectRef) error {
	isAsked := map[string]bool{}
	for _, e := range effects {
		isAsked[e.Owner] = true
	}
	locked := table.Find(schema.LockOwner)
	for _, id := range slices.Sorted(maps.Keys(isAsked)) {
		locked.Add(schema.OwnerRow{ID: id})
	}
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return err
	}
	owners := map[string]schema.OwnerRow{}
	var keys []int64 // of the reserved ones
	for owner := range locked.Each {
		owners[owner.ID] = owner
		if owner.IsReserved() {
			keys = append(keys, owner.Key)
		}
	}
	rows, err := readMessages(ctx, tx, owners, effects)
	if err != nil {
		return err
	}
	deletion := NewDeletion()
	var cleared []driver.Write
	for e, row := range rows {
		if row.ReceiptID == "" {
			return &durable.PendingEffectsError{Owner: e.Owner, EffectID: e.ID}
		}
		deletion.Add(row)
		cleared = append(cleared, clearLastError(owners[e.Owner], e.ID))
	}
	if err := tx.Write(ctx, append(deletion.Writes(), cleared...)...); err != nil {
		return err
	}
	empty, err := withoutEffects(ctx, tx, keys)
	if err != nil {
		return err
	}
	return tx.Write(ctx, deleteReserved(empty...)...)
}

package outbox

import (
	"context"
	"crypto/rand"
	"maps"
	"slices"

	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/relay"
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
	owners, messages, err := lockMessages(ctx, tx, effects)
	if err != nil {
		return nil, err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return nil, err
	}
	w := newEffectWrites(now)
	for _, m := range messages {
		result := relay.Result{Outcome: durable.Rejected}
		switch o := m.owner; {
		case m.Phase == 0 || o.Closed == schema.OwnerErased:
		case m.Phase == schema.EffectQueued && o.IsLeased(now) && m.AcceptedAt <= o.Lease.Given: // a relay may be publishing it
			leased = append(leased, inspect.EffectRef{Owner: o.ID, ID: m.ID})
		case o.IsReserved():
			w.end(o, m.Effect, m.ID, result)
		default: // a user can have given the effect's id to another receipt
			w.end(o, m.Effect, rand.Text(), result)
		}
	}
	return leased, w.writeAndRoute(ctx, tx, owners)
}

// A lockedMessage is an effect without its payload, and its locked owner.
type lockedMessage struct {
	schema.EffectRow
	owner *schema.OwnerRow
}

// lockMessages returns those of some messages that exist, and their owners.
func lockMessages(ctx context.Context, tx driver.Tx, effects []inspect.EffectRef) (owners []schema.OwnerRow, messages []lockedMessage, err error) {
	ids := map[string][]string{}
	for _, e := range effects {
		if !slices.Contains(ids[e.Owner], e.ID) {
			ids[e.Owner] = append(ids[e.Owner], e.ID)
		}
	}
	locked := table.Find(schema.LockOwner)
	locked.Eager = true
	for _, id := range slices.Sorted(maps.Keys(ids)) {
		locked.Add(schema.OwnerRow{ID: id})
	}
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return nil, nil, err
	}
	owners = locked.Rows()
	read := table.Find(effectStates)
	for _, owner := range owners {
		for _, id := range ids[owner.ID] {
			read.Add(effectOf(owner.Key, id))
		}
	}
	err = tx.Read(ctx, &read.Read)
	for row := range read.Each {
		messages = append(messages, lockedMessage{row, ownerWithKey(owners, row.Owner)})
	}
	return owners, messages, err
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
	owners, messages, err := lockMessages(ctx, tx, effects)
	if err != nil {
		return err
	}
	if err := deleteLocked(ctx, tx, messages); err != nil {
		return err
	}
	return deleteIfEmpty(ctx, tx, slices.Values(owners))
}

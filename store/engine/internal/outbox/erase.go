package outbox

import (
	"cmp"
	"context"
	"crypto/rand"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	anyPending  = table.NewQuery(schema.OutboxTable, "owner_key phase", "", table.Show("effect_id"))
	timersAfter = table.NewQuery(schema.OutboxTable, "owner_key phase", "accepted_at effect_id", table.Merged, table.Show(pendingColumns))
)

// CheckErasable looks for pending effects beforehand, so that a refused erasure does not close the owner.
//
// A timer is an effect with a time of its own. The erasure discards the timers that are not due. One whose time has
// come only waits for a relay, like any effect.
func CheckErasable(ctx context.Context, db driver.Reader, owner schema.OwnerRow) error {
	if !owner.IsLive() {
		return nil
	}
	if err := RefusePending(ctx, db, owner); err != nil {
		return err
	}
	now, err := db.Now(ctx)
	if err != nil {
		return err
	}
	return table.EachPage(ctx, db, timersAfter, schema.EffectRow{Owner: owner.Key, Phase: schema.EffectDelayed}, func(page *table.Read[schema.EffectRow]) error {
		for e := range page.Each {
			if !e.NotBefore.After(now) {
				return &durable.PendingEffectsError{Owner: owner.ID, EffectID: e.ID}
			}
		}
		return nil
	})
}

// RefusePending returns a [*durable.PendingEffectsError] if the owner has effects that are queued or parked.
func RefusePending(ctx context.Context, db driver.Reader, owner schema.OwnerRow) error {
	queued, parked := schema.EffectRow{Owner: owner.Key, Phase: schema.EffectQueued}, schema.EffectRow{Owner: owner.Key, Phase: schema.EffectParked}
	pending, err := table.Get(ctx, db, anyPending, 1, queued, parked)
	if len(pending) > 0 {
		return &durable.PendingEffectsError{Owner: owner.ID, EffectID: pending[0].ID}
	}
	return err
}

// RejectAwaitedTimers rejects the timers whose receipts the ledger waits for. Otherwise their messages would wait for
// ever. The owner is closed, and has no other pending effects.
func RejectAwaitedTimers(ctx context.Context, db driver.Driver, owner schema.OwnerRow) error {
	timers, err := table.Get(ctx, db, anyPending, 1, schema.EffectRow{Owner: owner.Key, Phase: schema.EffectDelayed})
	if err != nil || len(timers) == 0 {
		return err
	}
	var awaited []inspect.EffectRef
	prefix := ack.EffectID(owner.ID, "")
	err = ledger.EachAwaiting(ctx, db, func(r ack.Record) {
		if id, ok := strings.CutPrefix(r.Handoff, prefix); ok {
			awaited = append(awaited, inspect.EffectRef{Owner: owner.ID, ID: id})
		}
	})
	if err == nil {
		_, err = reject(ctx, db, awaited, unknownOwnerErasure(owner.ID))
	}
	return err
}

func unknownOwnerErasure(owner string) func(error) error {
	return func(err error) error {
		return &durable.UnknownOutcomeError{Op: durable.OpEraseOwner, Owner: owner, Err: err}
	}
}

// The erasure of a tenant first rejects its pending messages, and deletes them later. In between, they still lead to
// what their receivers have stored, and the ledger gets the outcome that it may be waiting for.

const messagesErasedAtOnce = 100

func unknownErasure(err error) error { return &audit.UnknownOutcomeError{Err: err} }

// RejectAll is the port's RejectEffects.
func RejectAll(ctx context.Context, r *Relays, effects []inspect.EffectRef) (leased []inspect.EffectRef, err error) {
	defer r.changed(ownerrows.EffectsNotice)
	return reject(ctx, r.db, effects, unknownErasure)
}

func reject(ctx context.Context, db driver.Driver, effects []inspect.EffectRef, unknown func(error) error) (leased []inspect.EffectRef, err error) {
	for batch := range slices.Chunk(effects, messagesErasedAtOnce) {
		var held []inspect.EffectRef
		err := txn.Run(ctx, db, func(ctx context.Context, tx driver.Tx) (err error) {
			held, err = rejectBatch(ctx, tx, batch)
			return err
		}, unknown)
		if err != nil {
			return nil, err
		}
		leased = append(leased, held...)
	}
	return leased, nil
}

// rejectBatch has the locks of the owners, which order it with claims. So no relay gets a message that it rejects.
func rejectBatch(ctx context.Context, tx driver.Tx, effects []inspect.EffectRef) (leased []inspect.EffectRef, err error) {
	owners, messages, now, err := lockMessages(ctx, tx, effects...)
	if err != nil {
		return nil, err
	}
	w := newEffectWrites(now)
	for _, m := range messages {
		result := relay.Result{Outcome: durable.Rejected}
		switch o := m.OwnerRow; {
		case m.Phase == 0:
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

// DeleteAll is the port's DeleteEffects. It deletes what [EraseMessage] does, and the reserved owners that have become
// empty.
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
	owners, messages, _, err := lockMessages(ctx, tx, effects...)
	if err != nil {
		return err
	}
	if err := deleteLocked(ctx, tx, messages); err != nil {
		return err
	}
	return DeleteIfEmpty(ctx, tx, slices.Values(owners))
}

// EraseMessage is the port's EraseOutboxMessage. It deletes what retention would, and
// retention deletes a reserved owner that has become empty. A message with a receipt has no place in the order of its
// key, and no lease covers it. So neither the other messages nor a relay that holds the owner are affected.
func EraseMessage(ctx context.Context, db driver.Driver, owner, id string, act audit.Act) (found bool, err error) {
	if err := cmp.Or(durable.CheckOwner(owner), countersign.CheckIdentity("id", id), act.Check()); err != nil {
		return false, err
	}
	// Records of the ledger can wait for the receipt, and must get its outcome first.
	if err := ledger.SaveHandoffOutcomes(ctx, db, owner); err != nil {
		return false, err
	}
	err = txn.Run(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		_, messages, now, err := lockMessages(ctx, tx, inspect.EffectRef{Owner: owner, ID: id})
		if found = len(messages) > 0; err != nil || !found {
			return err
		}
		return deleteLocked(ctx, tx, messages, acts.Record(now, act.Operator, act.Reason, act.Action, act.Subject))
	}, unknownErasure)
	return found, err
}

var setLastError = table.Setting(&schema.OwnerTable.Table, "last_error")

// deleteLocked deletes messages, or refuses if one is pending.
func deleteLocked(ctx context.Context, tx driver.Tx, messages []OwnedEffect, others ...driver.Write) error {
	var ended []schema.EffectRow
	cleared := table.Update(schema.OwnerTable, setLastError)
	for _, m := range messages {
		if m.ReceiptID == "" {
			return &durable.PendingEffectsError{Owner: m.OwnerRow.ID, EffectID: m.ID}
		}
		ended = append(ended, m.EffectRow)
		if lease := m.OwnerRow.Lease; lease.EffectID == m.ID && lease.LastError != "" { // it would stay until the next claim
			cleared.Add(schema.OwnerRow{Key: m.Owner})
		}
	}
	return tx.Write(ctx, slices.Concat(DeleteEnded(ended), others, []driver.Write{cleared.Write})...)
}

// DeleteEnded returns the writes that delete effects which have receipts.
func DeleteEnded(effects []schema.EffectRow) []driver.Write {
	receipts, reasons := table.Delete(schema.ReceiptTable), table.Delete(schema.ParkedTable)
	for _, e := range effects {
		reasons.Add(schema.ParkedRow{Owner: e.Owner, Effect: e.ID})
		if _, isOwn := e.OwnReceipt(); !isOwn {
			receipts.Add(schema.ReceiptRow{Owner: e.Owner, Receipt: durable.Receipt{ID: e.ReceiptID}})
		}
	}
	return []driver.Write{table.Delete(schema.OutboxTable, effects...).Write, receipts.Write, reasons.Write}
}

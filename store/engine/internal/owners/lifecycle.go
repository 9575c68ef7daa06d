package owners

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/erasure"
	"github.com/countersign/countersign/store/engine/internal/events"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/outbox"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/projections"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var closeOwner = table.Setting(&schema.OwnerTable.Table, "moved closed")

// ReadClosing implements [durable.Operations].
func (o *Owners) ReadClosing(ctx context.Context, owner string) (durable.Closing, error) {
	if err := o.check(ctx, durable.CheckOwner(owner)); err != nil {
		return durable.Closing{}, err
	}
	var read *table.Read[schema.ClosingRow]
	_, err := o.view(ctx, owner, func(key int64, _ durable.Mode) []*driver.Read {
		read = table.Find(ownerrows.ClosingOf, schema.ClosingRow{Owner: key})
		return []*driver.Read{&read.Read}
	})
	if err == nil && read.Found.Len() > 0 {
		return read.Row(0).Closing, nil
	}
	return durable.Closing{}, err
}

// CloseOwner implements [durable.Operations].
func (o *Owners) CloseOwner(ctx context.Context, req durable.EndOwner) (durable.Closing, error) {
	if err := o.check(ctx, cmp.Or(req.Check(), o.checkDryRun(req.DryRun))); err != nil {
		return durable.Closing{}, err
	}
	return o.end(ctx, durable.OpCloseOwner, req.Owner, func(ctx context.Context, tx driver.Tx, before lifecycle, now time.Time) (lifecycle, error) {
		if before.owner.IsReserved() {
			return lifecycle{}, reservedError()
		}
		next, writes := decideClose(before, req, eventrules.Microseconds(now))
		if !writes {
			return next, nil
		}
		return next, writeLifecycle(ctx, tx, next, "close", req, now)
	})
}

// An endFunc closes or erases an owner that the transaction has locked.
type endFunc func(ctx context.Context, tx driver.Tx, before lifecycle, now time.Time) (lifecycle, error)

// end calls change in a transaction, and returns the closing that it leaves.
func (o *Owners) end(ctx context.Context, op, id string, change endFunc) (durable.Closing, error) {
	var next lifecycle
	err := txn.Run(ctx, o.db, func(ctx context.Context, tx driver.Tx) error {
		before, err := lockLifecycle(ctx, tx, id)
		if err != nil {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		next, err = change(ctx, tx, before, now)
		return err
	}, func(err error) error { return &durable.UnknownOutcomeError{Op: op, Owner: id, Err: err} })
	if err != nil {
		return durable.Closing{}, err
	}
	return next.closing, nil
}

func lockLifecycle(ctx context.Context, tx driver.Tx, id string) (lifecycle, error) {
	owner := table.Find(schema.LockOwner, schema.OwnerRow{ID: id})
	if err := tx.Read(ctx, &owner.Read); err != nil {
		return lifecycle{}, err
	}
	if owner.Found.Len() == 0 {
		return lifecycle{}, &durable.UnknownOwnerError{Owner: id}
	}
	l := lifecycle{owner: owner.Row(0)}
	closing := table.Find(ownerrows.ClosingOf, schema.ClosingRow{Owner: l.owner.Key})
	if err := tx.Read(ctx, &closing.Read); err != nil {
		return lifecycle{}, err
	}
	for row := range closing.Each {
		l.closing = row.Closing
	}
	return l, nil
}

// writeLifecycle stores the state of an owner, together with the operator's act.
func writeLifecycle(ctx context.Context, tx driver.Tx, l lifecycle, action string, req durable.EndOwner, now time.Time) error {
	owner := table.Update(schema.OwnerTable, closeOwner)
	owner.Add(l.owner)
	closing := table.Put(schema.ClosingTable, schema.ClosingRow{Owner: l.owner.Key, Closing: l.closing})
	act := acts.Record(now, req.Operator, req.Reason, action, countersign.NewSubject(countersign.OwnerSubject, req.Owner))
	return tx.Write(ctx, owner.Write, closing.Write, deleteState(l.owner.ID), act)
}

// EraseOwner implements [durable.Operations].
func (o *Owners) EraseOwner(ctx context.Context, req durable.EndOwner) (durable.Closing, error) {
	if err := o.check(ctx, cmp.Or(req.Check(), o.checkDryRun(req.DryRun))); err != nil {
		return durable.Closing{}, err
	}
	owner, err := schema.FindOwner(ctx, o.db, schema.OwnerByID, req.Owner)
	if err == nil {
		err = outbox.CheckErasable(ctx, o.db, owner)
	}
	if err != nil {
		return durable.Closing{}, err
	}
	if outbox.IsReserved(owner) {
		return outbox.EraseReserved(ctx, o.db, req, o.maxDeletes)
	}
	closing, err := o.CloseOwner(ctx, req)
	if err != nil {
		return closing, err
	}
	if closing.ErasedBy != "" {
		return o.finishErasure(ctx, req, closing)
	}
	closing, err = o.eraseClosed(ctx, req)
	if notTaken, ok := errors.AsType[*store.NotTakenError](err); ok && o.settlement == nil {
		// That error would promise that nothing was written, but the owner is closed for good.
		err = &durable.UnknownOutcomeError{Op: durable.OpEraseOwner, Owner: req.Owner, Err: notTaken.Err}
	}
	if err != nil {
		return closing, err
	}
	events.WakeFeed(o.changed)
	return o.finishErasure(ctx, req, closing)
}

// eraseClosed marks a closed owner as erased, and begins to delete its records.
func (o *Owners) eraseClosed(ctx context.Context, req durable.EndOwner) (durable.Closing, error) {
	if err := o.settleHandoffs(ctx, req.Owner); err != nil {
		return durable.Closing{}, err
	}
	digest, err := o.digest(ctx, req.Owner) // nobody changes the history any more
	if err != nil {
		return durable.Closing{}, err
	}
	return o.end(ctx, durable.OpEraseOwner, req.Owner, func(ctx context.Context, tx driver.Tx, before lifecycle, now time.Time) (lifecycle, error) {
		next, writes := decideErase(before, req, digest, eventrules.Microseconds(now))
		if !writes {
			return next, nil
		}
		if err := o.eraseRecords(ctx, tx, next.owner, next.closing.ErasedAt); err != nil {
			return lifecycle{}, err
		}
		return next, writeLifecycle(ctx, tx, next, "erase", req, now)
	})
}

// eraseRecords begins to delete the records of a locked owner, and lets projections know.
func (o *Owners) eraseRecords(ctx context.Context, tx driver.Tx, owner schema.OwnerRow, now time.Time) error {
	if err := outbox.RefusePending(ctx, tx, owner); err != nil {
		return err
	}
	// The owner's row stays, and its last lease can have the id and the error of an effect.
	if err := tx.Write(ctx, table.Update(schema.OwnerTable, ownerrows.SetQueueEntry, schema.OwnerRow{Key: owner.Key}).Write); err != nil {
		return err
	}
	events.NotifyFeed(tx)
	if err := events.RetryProjections(ctx, tx, owner.ID, now); err != nil {
		return err
	}
	if err := projections.EraseOwner(ctx, tx, owner); err != nil {
		return err
	}
	return erasure.BeginOwner(ctx, tx, owner, o.maxDeletes, now)
}

// settleHandoffs gives the ledger the outcomes of a closed owner's effects, before they are erased.
func (o *Owners) settleHandoffs(ctx context.Context, id string) error {
	owner, err := schema.FindOwner(ctx, o.db, schema.OwnerByID, id)
	if err != nil || !owner.IsLive() {
		return err
	}
	if err := outbox.RefusePending(ctx, o.db, owner); err != nil { // a commit can have come just before the closing
		return err
	}
	if err := outbox.RejectAwaitedTimers(ctx, o.db, owner); err != nil {
		return err
	}
	return ledger.SaveHandoffOutcomes(ctx, o.db, id)
}

// finishErasure deletes the records that the first transaction has left.
func (o *Owners) finishErasure(ctx context.Context, req durable.EndOwner, closing durable.Closing) (durable.Closing, error) {
	if o.maxDeletes == 0 || req.DryRun.IsSet() {
		return closing, nil
	}
	eraser := erasure.Eraser{DB: o.db, Limit: o.maxDeletes, Unknown: func(err error) error {
		if o.settlement != nil { // nothing is committed before the user's transaction is
			return err
		}
		return &durable.UnknownOutcomeError{Op: durable.OpEraseOwner, Owner: req.Owner, Err: err}
	}}
	if err := eraser.FinishOwner(ctx, req.Owner); err != nil {
		return durable.Closing{}, err
	}
	return closing, nil
}

// digest returns the digest of an owner's history, or of its snapshot.
func (o *Owners) digest(ctx context.Context, owner string) (durable.Digest, error) {
	none := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	img, err := o.LoadOwner(ctx, durable.LoadOwner{Owner: owner, Parts: &durable.Parts{State: true, HistoryLimit: 1}})
	if err != nil || img.Position == 0 {
		return durable.Digest{}, err
	}
	if img.Mode == durable.Snapshot {
		if img.Snapshot == nil {
			return durable.Digest{}, &store.UnusableError{Reason: "owner " + owner + " has no snapshot"}
		}
		f, err := proof.FingerprintSnapshot(owner, *img.Snapshot, none)
		return f.SourceDigest(), err
	}
	h, err := proof.NewHistoryHasher(owner)
	for err == nil && h.Position() < img.Position {
		var page []durable.Record
		page, err = o.ReadHistory(ctx, durable.ReadHistory{Owner: owner, After: h.Position(), Limit: table.PageRows})
		if err == nil && len(page) == 0 {
			return durable.Digest{}, nil // another call has erased it meanwhile
		}
		if err == nil {
			err = h.Add(page...)
		}
	}
	if err != nil {
		return durable.Digest{}, err
	}
	f, err := h.Fingerprint(none)
	return f.SourceDigest(), err
}

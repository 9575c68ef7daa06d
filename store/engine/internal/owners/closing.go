package owners

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/operator"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/erasure"
	"github.com/countersign/countersign/store/engine/internal/events"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	closingOf = schema.ClosingTable.Query("owner_key", "").Confirmed()

	closeOwner       = schema.OwnerTable.Setting("moved closed")
	checkpointsAfter = schema.CheckpointTable.Query("", "projection").Show("projection")
	anyPending       = schema.OutboxTable.Query("owner_key phase", "").Show("effect_id")
)

func (o *Owners) check(ctx context.Context, err error) error {
	return txn.CheckCall(ctx, o == nil, err)
}

// readClosings reads who has closed owners, for the errors of the requests that they refuse.
func (b *ownerBatch) readClosings(ctx context.Context, tx driver.Tx) error {
	read, owners := closingOf.Find(), map[int64]string{}
	for _, row := range b.order {
		if row.Closed != 0 {
			owners[row.Key] = row.ID
			read.Add(schema.ClosingRow{Owner: row.Key})
		}
	}
	if len(owners) == 0 {
		return nil
	}
	err := tx.Read(ctx, &read.Read)
	for row := range read.Each {
		b.owners[owners[row.Owner]].slice.Closing = row.Closing
	}
	return err
}

// ReadClosing implements [durable.Operations].
func (o *Owners) ReadClosing(ctx context.Context, owner string) (durable.Closing, error) {
	if err := o.check(ctx, durable.CheckOwner(owner)); err != nil {
		return durable.Closing{}, err
	}
	var read *table.Read[schema.ClosingRow]
	_, err := o.view(ctx, owner, func(key int64) []*driver.Read {
		read = closingOf.Find(schema.ClosingRow{Owner: key})
		return []*driver.Read{&read.Read}
	})
	if err == nil && read.Found.Len() > 0 {
		return read.Row(0).Closing, nil
	}
	return durable.Closing{}, err
}

// end locks an owner, and calls change to close or erase it. If change leaves owner.Closed as it is, nothing is written.
func (o *Owners) end(ctx context.Context, op, id string, change func(ctx context.Context, tx driver.Tx, owner *schema.OwnerRow, c *schema.ClosingRow, now time.Time) error) (durable.Closing, error) {
	var closing schema.ClosingRow
	err := changeOwner(ctx, o.db, op, id, func(ctx context.Context, tx driver.Tx) error {
		owners := schema.LockOwner.Find(schema.OwnerRow{ID: id})
		if err := tx.Read(ctx, &owners.Read); err != nil {
			return err
		}
		if owners.Found.Len() == 0 {
			return &durable.UnknownOwnerError{Owner: id}
		}
		owner := owners.Row(0)
		known := closingOf.Find(schema.ClosingRow{Owner: owner.Key})
		if err := tx.Read(ctx, &known.Read); err != nil {
			return err
		}
		closing = schema.ClosingRow{Owner: owner.Key}
		for row := range known.Each {
			closing = row
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		before := owner.Closed
		if err := change(ctx, tx, &owner, &closing, eventrules.Microseconds(now)); err != nil || owner.Closed == before {
			return err
		}
		ended := schema.OwnerTable.Update(closeOwner)
		ended.Add(owner)
		action, by, reason := "close", closing.Operator, closing.Reason
		if owner.Closed == schema.OwnerErased {
			action, by, reason = "erase", closing.ErasedBy, closing.EraseReason
		}
		return tx.Write(ctx, ended.Write, schema.ClosingTable.Put(closing).Write, acts.Record(now, by, reason, action, countersign.NewSubject(countersign.OwnerSubject, id)))
	})
	if err != nil {
		return durable.Closing{}, err
	}
	return closing.Closing, nil
}

func changeOwner(ctx context.Context, db driver.Driver, op, owner string, body func(ctx context.Context, tx driver.Tx) error) error {
	return txn.Run(ctx, db, body, func(err error) error { return &durable.UnknownOutcomeError{Op: op, Owner: owner, Err: err} })
}

// CloseOwner implements [durable.Operations].
func (o *Owners) CloseOwner(ctx context.Context, req durable.EndOwner) (durable.Closing, error) {
	if err := o.check(ctx, req.Check()); err != nil {
		return durable.Closing{}, err
	}
	return o.end(ctx, durable.OpCloseOwner, req.Owner, func(_ context.Context, _ driver.Tx, owner *schema.OwnerRow, c *schema.ClosingRow, now time.Time) error {
		if owner.Closed == 0 {
			owner.Closed, c.Closing = schema.OwnerClosed, durable.Closing{Operator: req.Operator, Reason: req.Reason, At: now}
		}
		return nil
	})
}

// EraseOwner implements [durable.Operations].
func (o *Owners) EraseOwner(ctx context.Context, req durable.EndOwner) (durable.Closing, error) {
	if err := o.check(ctx, req.Check()); err != nil {
		return durable.Closing{}, err
	}
	owners := schema.OwnerByID.Find(schema.OwnerRow{ID: req.Owner})
	if err := o.db.Read(ctx, &owners.Read); err != nil {
		return durable.Closing{}, err
	}
	for owner := range owners.Each {
		if owner.Closed == schema.OwnerErased {
			break
		}
		if err := refusePending(ctx, o.db, owner); err != nil {
			return durable.Closing{}, err // so that the owner is not closed
		}
		if err := refuseDueTimers(ctx, o.db, owner); err != nil {
			return durable.Closing{}, err
		}
	}
	closing, err := o.CloseOwner(ctx, req)
	if err != nil {
		return closing, err
	}
	if closing.ErasedBy != "" {
		return o.finishErasure(ctx, req.Owner, closing)
	}
	if err := o.settleHandoffs(ctx, req.Owner); err != nil {
		return durable.Closing{}, err
	}
	digest, err := o.digest(ctx, req.Owner) // nobody changes the history any more
	if err != nil {
		return durable.Closing{}, err
	}
	closing, err = o.end(ctx, durable.OpEraseOwner, req.Owner, func(ctx context.Context, tx driver.Tx, owner *schema.OwnerRow, c *schema.ClosingRow, now time.Time) error {
		if owner.Closed == schema.OwnerErased {
			return nil
		}
		if err := refusePending(ctx, tx, *owner); err != nil {
			return err
		}
		owner.Closed, owner.Moved = schema.OwnerErased, 1 // so that projections see it
		c.ErasedBy, c.EraseReason, c.ErasedAt, c.Digest = req.Operator, req.Reason, now, digest
		tx.Notify(events.FeedNotice)
		if err := events.RetryProjections(ctx, tx, req.Owner, now); err != nil {
			return err
		}
		if err := eraseCheckpoints(ctx, tx, *owner); err != nil {
			return err
		}
		return o.eraseRecords(ctx, tx, *owner, now)
	})
	if err != nil {
		return closing, err
	}
	o.changed(events.FeedNotice)
	return o.finishErasure(ctx, req.Owner, closing)
}

// settleHandoffs gives the ledger the outcomes of a closed owner's effects, before they are erased.
func (o *Owners) settleHandoffs(ctx context.Context, id string) error {
	owners := schema.OwnerByID.Find(schema.OwnerRow{ID: id})
	if err := o.db.Read(ctx, &owners.Read); err != nil {
		return err
	}
	for owner := range owners.Each {
		if err := refusePending(ctx, o.db, owner); err != nil { // a commit can have come just before the closing
			return err
		}
		if err := o.rejectAwaitedTimers(ctx, owner); err != nil {
			return err
		}
	}
	return ledger.SaveHandoffOutcomes(ctx, o.db, id)
}

// finishErasure deletes the records that the first transaction has left.
func (o *Owners) finishErasure(ctx context.Context, owner string, closing durable.Closing) (durable.Closing, error) {
	if o.maxDeletes == 0 || operator.IsDryRun(ctx) {
		return closing, nil
	}
	steps := erasure.Eraser{DB: o.db, Limit: o.maxDeletes, Unknown: func(err error) error {
		if o.settlement != nil { // nothing is committed before the user's transaction is
			return err
		}
		return &durable.UnknownOutcomeError{Op: durable.OpEraseOwner, Owner: owner, Err: err}
	}}
	if err := steps.Finish(ctx, erasure.OwnerProperty(owner)); err != nil {
		return durable.Closing{}, err
	}
	return closing, nil
}

// hideErased removes what reads have found of an erased owner, whose erasure may be unfinished.
func hideErased(reads []*driver.Read) {
	for _, r := range reads {
		if r.Table != &schema.ClosingTable.Table {
			r.Found.Values = nil
		}
	}
}

// refusePending returns a [*durable.PendingEffectsError] if the owner has effects that are queued or parked.
func refusePending(ctx context.Context, db driver.Reader, owner schema.OwnerRow) error {
	pending := anyPending.Find(schema.EffectRow{Owner: owner.Key, Phase: schema.EffectQueued}, schema.EffectRow{Owner: owner.Key, Phase: schema.EffectParked})
	pending.Limit = 1
	if err := db.Read(ctx, &pending.Read); err != nil {
		return err
	}
	for e := range pending.Each {
		return &durable.PendingEffectsError{Owner: owner.ID, EffectID: e.ID}
	}
	return nil
}

// eraseRecords deletes the rows that begin with the key of an owner. If the database limits transactions, it deletes the first ones, and
// stores an erasure for the rest.
func (o *Owners) eraseRecords(ctx context.Context, tx driver.Tx, owner schema.OwnerRow, now time.Time) error {
	if o.maxDeletes > 0 {
		rest := &erasure.Erasure{Owner: owner.ID, Since: now.UTC(), Parents: []erasure.Parent{{Table: schema.OwnerTable.Name, Key: owner.Key}}}
		first := erasure.Step{Erasure: rest, Tx: tx, Budget: o.maxDeletes}
		done, err := first.Run(ctx)
		if done || err != nil {
			return err
		}
		return tx.Write(ctx, schema.PropertyTable.Put(rest.Row(erasure.OwnerProperty(owner.ID))).Write)
	}
	err := table.EachPage(ctx, tx, effectsAfter, schema.EffectRow{Owner: owner.Key}, func(page *table.Read[schema.EffectRow]) error {
		return tx.Write(ctx, erasure.DeleteTimerMarks(page))
	})
	if err != nil {
		return err
	}
	for _, t := range erasure.ChildTables[schema.OwnerTable.Name] {
		if _, err := tx.DeleteAll(ctx, t.Table, owner.Key); err != nil {
			return err
		}
	}
	return nil
}

// eraseCheckpoints deletes the owner's part of all projections.
func eraseCheckpoints(ctx context.Context, tx driver.Tx, owner schema.OwnerRow) error {
	for after := ""; ; {
		next := checkpointsAfter.Find(schema.CheckpointRow{Projection: after})
		next.Limit = 1
		if err := tx.Read(ctx, &next.Read); err != nil || next.Found.Len() == 0 {
			return err
		}
		after = next.Row(0).Projection
		if err := tx.Write(ctx, schema.CheckpointTable.Delete(schema.CheckpointRow{Projection: after, Owner: owner.ID}).Write); err != nil {
			return err
		}
	}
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
		if page, err = o.ReadHistory(ctx, durable.ReadHistory{Owner: owner, After: h.Position(), Limit: table.PageRows}); err == nil && len(page) == 0 {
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

package owners

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	closingOf = schema.ClosingTable.Query("owner_key", "").Confirmed()

	closeOwner = schema.OwnerTable.Setting("moved closed")
)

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

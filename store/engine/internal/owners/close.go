package owners

import (
	"cmp"
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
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

package erasure

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// An Eraser does the steps of stored erasures, each in a transaction of its own. It serves one call.
type Eraser struct {
	DB      driver.Driver
	Limit   int               // of rows in a step; must be positive
	Unknown func(error) error // makes the caller's error for an unknown outcome

	dropped eventlog.Dropped // by its steps so far
}

// Resume does one step of the first erasure that is due, and reports whether there was one.
func (e *Eraser) Resume(ctx context.Context, now time.Time) (found bool, err error) {
	var due string
	err = Each(ctx, e.DB, func(name string, stored *Erasure) {
		isWaiting := stored.NotBefore.After(now) && !clockjump.IsAhead(stored.NotBefore.Add(-lateJobsTime), now)
		if due == "" && !isWaiting {
			due = name
		}
	})
	if err != nil || due == "" {
		return false, err
	}
	_, err = e.step(ctx, due)
	return true, err
}

// step does the next step of the erasure in this property. done is true if the erasure has ended.
func (e *Eraser) step(ctx context.Context, name string) (done bool, err error) {
	var s step
	err = txn.Run(ctx, e.DB, func(ctx context.Context, tx driver.Tx) error {
		s = step{tx: tx, budget: e.Limit}
		done = true
		value, err := txn.ReadProperty(ctx, tx, schema.LockProperty, name)
		if value == "" {
			return err
		}
		s.Erasure, err = decode(value)
		if err != nil {
			return err
		}
		s.Steps++
		done, err = s.run(ctx)
		switch {
		case err != nil:
			return err
		case done:
			return tx.Write(ctx, table.Delete(schema.PropertyTable, schema.PropertyRow{Name: name}).Write)
		}
		return tx.Write(ctx, table.Put(schema.PropertyTable, s.row(name)).Write)
	}, e.Unknown)
	if err != nil {
		return false, err
	}
	e.dropped.Sequences += s.dropped.Sequences
	e.dropped.Events += s.dropped.Events
	e.dropped.Receipts += s.dropped.Receipts
	e.dropped.Observers += s.dropped.Observers
	e.dropped.Occurrences += s.dropped.Occurrences
	return done, nil
}

// finish does all steps that are left. Something was written before, so any failure is an unknown outcome: the caller must repeat the
// request.
func (e *Eraser) finish(ctx context.Context, name string) error {
	var before string
	for {
		done, err := e.step(ctx, name)
		if _, busy := errors.AsType[*store.BusyError](err); busy { // another process may be doing the steps
			current, readErr := txn.ReadProperty(ctx, e.DB, schema.PropertyByName, name)
			if readErr == nil && (current == "" || current != before) {
				before = current
				continue
			}
		}
		switch {
		case done, errors.Is(err, countersign.ErrUnknownOutcome):
			return err
		case err != nil:
			return e.Unknown(err)
		}
	}
}

package erasure

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// An Eraser does the steps of stored erasures.
type Eraser struct {
	DB      driver.Driver
	Limit   int // of rows in a step; see [Options].MaxDeletes
	Unknown func(error) error
	Dropped eventlog.Dropped // by its steps so far
}

// Step does the next step of the erasure in this property. done is true if the erasure has ended.
func (e *Eraser) Step(ctx context.Context, name string) (done bool, err error) {
	var s Step
	err = txn.Run(ctx, e.DB, func(ctx context.Context, tx driver.Tx) error {
		s = Step{Tx: tx, Budget: e.Limit}
		done = true
		value, err := txn.ReadProperty(ctx, tx, schema.LockProperty, name)
		if value == "" {
			return err
		}
		s.Erasure, err = Decode(value)
		if err != nil {
			return err
		}
		s.Steps++
		done, err = s.Run(ctx)
		switch {
		case err != nil:
			return err
		case done:
			return tx.Write(ctx, schema.PropertyTable.Delete(schema.PropertyRow{Name: name}).Write)
		}
		return tx.Write(ctx, schema.PropertyTable.Put(s.Row(name)).Write)
	}, e.Unknown)
	if err != nil {
		return false, err
	}
	e.Dropped.Sequences += s.Dropped.Sequences
	e.Dropped.Events += s.Dropped.Events
	e.Dropped.Receipts += s.Dropped.Receipts
	e.Dropped.Observers += s.Dropped.Observers
	e.Dropped.Occurrences += s.Dropped.Occurrences
	return done, nil
}

// Finish does all steps that are left. Something was written before, so any failure is an unknown outcome: the caller must repeat the
// request.
func (e *Eraser) Finish(ctx context.Context, name string) error {
	var before string
	for {
		done, err := e.Step(ctx, name)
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

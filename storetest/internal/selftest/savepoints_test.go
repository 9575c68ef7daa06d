package selftest

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest/internal/cases/rows"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A joinFault is what is wrong with a [joinedBackend].
type joinFault string

const (
	isSoundJoin           joinFault = "nothing"
	rollsBackToFirst      joinFault = "rolls back to the first savepoint"
	rollsBackToNewest     joinFault = "has one name for all savepoints, and releases none"
	keepsPanickedHandler  joinFault = "does not roll back without a cause"
	keepsCancelledHandler joinFault = "does not roll back after the end of the context"
	settlesUnknownCommit  joinFault = "calls committed after a lost reply"
)

// A joinedBackend has transactions that are written by hand on [engine.Join].
type joinedBackend struct {
	*memory.Store
	faults driver.Faults
	fault  joinFault
}

func (b joinedBackend) Atomically(ctx context.Context, body func(context.Context, store.Backend) error) error {
	return b.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error { return body(ctx, tx) })
}

func (b joinedBackend) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	var committed func()
	var lost error
	err := engine.DriverOf(b.Store.Store).Transact(ctx, func(ctx context.Context, open driver.Tx) (err error) {
		var tx memory.Tx
		tx.Tx, committed = engine.Join(b.Store.Store, &savepointDriver{joinedDriver: joinedDriver{open}, fault: b.fault}, &countersign.Settlement{})
		if err = body(ctx, &tx); err == nil {
			err, lost = b.faults.Commit()
		}
		return err
	})
	if err == nil && (lost == nil || b.fault == settlesUnknownCommit) {
		committed()
	}
	if err == nil && lost != nil {
		return &durable.UnknownOutcomeError{Op: durable.OpTransaction, Err: lost}
	}
	return err
}

type savepointDriver struct {
	joinedDriver
	fault joinFault
	set   []driver.Savepoint // those that have not ended
}

func (d *savepointDriver) Savepoint(ctx context.Context) (context.Context, driver.Savepoint, error) {
	ctx, point, err := d.Tx.(driver.Savepointer).Savepoint(ctx)
	d.set = append(d.set, point)
	return ctx, d, err
}

func (d *savepointDriver) pop() driver.Savepoint {
	newest := d.set[len(d.set)-1]
	d.set = d.set[:len(d.set)-1]
	return newest
}

func (d *savepointDriver) Release(ctx context.Context) error {
	if d.fault == rollsBackToFirst || d.fault == rollsBackToNewest {
		return nil
	}
	return d.pop().Release(ctx)
}

func (d *savepointDriver) Rollback(ctx context.Context, cause error) (err error) {
	switch {
	case d.fault == keepsPanickedHandler && cause == nil, d.fault == keepsCancelledHandler && ctx.Err() != nil:
		return d.Release(ctx)
	case d.fault == rollsBackToFirst:
		for _, point := range slices.Backward(d.set) {
			err = point.Rollback(ctx, cause)
		}
		d.set = nil
		return err
	}
	return d.pop().Rollback(ctx, cause)
}

func (f joinFault) harness() suite.Harness {
	h := goodHarness()
	h.New = func(suite.T) suite.Opener {
		medium := memory.NewMedium()
		return func(_ context.Context, o suite.OpenOptions) (suite.Backend, error) {
			return joinedBackend{memory.OpenWith(medium, &memory.Options{Clock: o.Clock}), o.Faults, f}, nil
		}
	}
	return h
}

func TestFaultsOfHandWrittenTransactionsAreNamed(t *testing.T) {
	failuresOf := func(name string, f joinFault) string {
		return strings.Join(caseNamed(t, name).Try(t.Context(), f.harness()).Failures, "\n")
	}
	assert.Empty(t, failuresOf(rowsOfBatches, isSoundJoin))
	for _, f := range []joinFault{rollsBackToFirst, rollsBackToNewest, keepsPanickedHandler, keepsCancelledHandler} {
		assert.Contains(t, failuresOf(rowsOfBatches, f), rows.CauseOfWrongSavepoint, f)
	}
	assert.Empty(t, failuresOf(rowsOfCommits, isSoundJoin))
	assert.Contains(t, failuresOf(rowsOfCommits, settlesUnknownCommit), rows.CauseOfEarlyCommitted)
}

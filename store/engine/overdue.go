package engine

import (
	"context"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/group"
	"github.com/countersign/countersign/store/internal/overdue"
)

// A handler of [InTx] runs inside the driver's Transact, and only the return of that call ends the transaction. So the
// engine can't abort the transaction of a handler that hangs, as package overdue describes. The exception is a driver
// whose open transaction holds nothing but the engine's own write lock, as in package memory.

// An abandoner is a driver with one writer that may be able to leave a transaction open.
type abandoner interface {
	// CanAbandon reports whether the next Transact may begin while an earlier one, which will make no more requests and
	// will fail, has not returned.
	CanAbandon() bool
}

// abandonable returns db if its transactions can be abandoned, and otherwise nil.
func abandonable(db driver.Driver) driver.Driver {
	if a, ok := db.(abandoner); ok && a.CanAbandon() {
		return db
	}
	return nil
}

// transactUntil is [userTransaction.transact] for a transaction that loses the write lock at abortAt. It takes that
// lock itself, because the [gate] would keep it until the handler returns.
func (t *userTransaction) transactUntil(ctx context.Context, abortAt time.Time) error {
	base := t.store.base
	lock := base.process.writeLock
	if err := lock.Enter(ctx, group.LaneOf(ctx), base.handle.BusyTimeout); err != nil {
		return err
	}
	defer func() {
		if !t.watch.Stop() {
			lock.Leave()
		}
	}()
	t.abortAt = abortAt
	return t.transactOn(ctx, base.abandonable)
}

// abort ends the transaction while its handler is still running.
func (t *userTransaction) abort() {
	_ = t.guard.end()
	t.leases.End(overdue.ErrAborted)
	t.store.base.process.writeLock.Leave()
}

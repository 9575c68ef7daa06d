package postgres

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/deferred"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// retryState is what each run of a body learns from the earlier ones. It lasts for one call of InTx.
type retryState struct {
	knownLocks lockSet // all rows that a run has locked or tried to lock; it only grows
	guard      guard   // cursorGuard, until the server has refused the body's SET TRANSACTION; then settingGuard
	conflicts  int     // how many runs have lost a conflict above READ COMMITTED
	isRepeated bool    // an earlier run has failed for another reason than a locked message, so no insert is deferred

	// See idle.go.
	leasedUntil     time.Time     // the deadline of a runner that holds a lease; otherwise zero
	serverIdleLimit time.Duration // as the latest opening has found it; 0 if there is none

	// See deferred_conflict.go.
	suspect    *deferred.Duplicate         // of the insert on which the last run may have failed
	idConflict *occurrence.IDConflictError // that a run must have got before it commits
}

// A bodyRun is the state of one run of a body. Any failure but a refusal breaks its Tx, since the body can run again.
// While the body runs, Tx.mu guards the fields that are not atomic.
type bodyRun struct {
	*retryState
	store  *Store
	server atomic.Int64 // the [serverID] of the connection, for the goroutine that watches for a failover
	failed error        // the raw cause of Tx.broken, which is set with it; it decides whether the body runs again

	opening         *pgsql.Statement // follows BEGIN; nil with the settingGuard
	isMessageLocked bool             // another transaction has an advisory lock that this one tried to take, and still needs
	hasWaived       bool             // see [transaction.WaiveReservation]

	leases   handlertx.Leases
	rerun    deferred.Rerun
	assumed  []deferred.Assumption // by its deferred inserts
	verdicts []*deferred.Duplicate // of those inserts, in their order; nil once the verdict is known

	hasSeenConflict bool // a request has returned idConflict

	lacksGuard bool // the guard was left out, and the body has done nothing yet that could end the transaction
	fuse       fuse // is armed as soon as the body can use the connection without this package

	heldLocks    map[string]bool // the keys of knownLocks that this run holds, or takes together with BEGIN
	greatestLock string          // the greatest key of heldLocks
	isOutOfOrder bool            // the lock that is being taken sorts before greatestLock, so it is waited for only briefly
}

// A finalRequest is one of a body that could not run again.
type finalRequest struct{ *transaction }

// CanDefer implements [deferred.Tx].
func (finalRequest) CanDefer() bool { return false }

// offer returns the transaction as a request gets it.
func (run *bodyRun) offer(x *transaction) driver.Tx {
	if run.rerun.IsPossible() {
		return x
	}
	return finalRequest{x}
}

// explain returns why a run of statements has failed, also if only a reservation has.
func (run *bodyRun) explain(err error) error {
	if run == nil {
		return err
	}
	if run.isOutOfOrder && isLockTimeout(err) {
		return errOutOfOrder
	}
	if err == nil && run.isMessageLocked {
		return errMessageLocked
	}
	return err
}

// askBodyState returns the statement that fills in the state of a body's transaction.
func (t *Tx) askBodyState() *pgsql.Statement {
	return t.store.ask(onlyState, t.noteBodyState)
}

func (t *Tx) noteBodyState(row []any) {
	t.snapshot.sessionState = t.store.noteState(row)
	t.body.server.Store(int64(t.snapshot.server))
}

// setUp returns what follows a body's BEGIN. It locks what earlier runs have locked.
func (t *Tx) setUp() []*pgsql.Statement {
	run := t.body
	guard := &pgsql.Statement{Text: run.guard.set}
	if run.guard == settingGuard { // all else would take a snapshot
		return append(run.openWithoutSnapshot(), guard)
	}
	first := []*pgsql.Statement{t.newOpening()}
	if !run.lacksGuard {
		first = append(first, guard)
	}
	for _, name := range slices.Sorted(maps.Keys(run.knownLocks)) {
		r := run.knownLocks[name]
		first = append(first, run.store.texts.Find(r))
		run.afterLock(r)
	}
	return first
}

// abort marks the transaction of a body as one that can't go on.
func (t *Tx) abort(ctx context.Context, err error, started time.Time) error {
	t.body.failed = err
	t.broken = txError(ctx, err, started)
	return t.broken
}

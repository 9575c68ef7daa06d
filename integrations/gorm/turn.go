package csgorm

import (
	"context"
	"database/sql"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/store"
)

// A handler that was written for a pool can use GORM in several goroutines, but its transaction has one connection.
// database/sql only keeps single calls of the driver apart. A statement that comes while the rows of another one are
// open fails on Postgres, and can make pgx panic in the goroutine that reads them. So each statement, also that of a
// savepoint, takes these steps:
//
//  1. It locks the [turn]. That also keeps the [ledger] in the order in which the database sees the statements.
//  2. On Postgres, it waits until the rows of the last query are closed. Their reader does not need the lock for that.
//  3. It runs, leaves a way to ask about its own rows, and unlocks.
//
// The wait is bounded, because the reader may be the goroutine that waits.

const (
	openRowsTimeout = 5 * time.Second

	// database/sql has no signal for closed rows, so they are polled, with pauses that double.
	firstPause   = 50 * time.Microsecond
	longestPause = 5 * time.Millisecond
)

var errOpenRows = &store.StatementError{Err: errors.New("csgorm: the handler's transaction has one connection, and the rows of " +
	"another query are still open: read them all or close them before the next statement, and call Scan on each Row")}

// A turn is the right to use the connection. Its mutex guards its fields.
type turn struct {
	sync.Mutex
	hasOpenRows func() bool // asks about the last query; nil if its rows need no waiting
	// deadline ends the waits for these rows. It is shared, so that a loop over them does not wait again for each row.
	deadline time.Time
}

// awaitRows returns when the connection has no open rows. The caller holds the lock.
func (t *turn) awaitRows(ctx context.Context) error {
	for pause := firstPause; t.hasOpenRows != nil && t.hasOpenRows(); pause = min(2*pause, longestPause) {
		if t.deadline.IsZero() {
			t.deadline = time.Now().Add(openRowsTimeout)
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		if time.Now().After(t.deadline) {
			return errOpenRows
		}
		time.Sleep(pause)
	}
	t.hasOpenRows = nil
	t.deadline = time.Time{}
	return nil
}

// awaitRowsFor is [turn.awaitRows] before a statement of the handler. A write that fails here would have worked on a
// pool, so its handler may never look at the error. The server has not seen the write, and would commit without it.
func (c *connection) awaitRowsFor(ctx context.Context, query string) error {
	err := c.turn.awaitRows(ctx)
	if errors.Is(err, errOpenRows) && !isPlainRead(query) {
		return c.preventCommit(err)
	}
	return err
}

// A busyReporter is what the store's savepoints are on pgx's driver.
type busyReporter interface{ IsBusy() bool }

// watchRows makes the next statement wait while hasOpenRows reports true. The caller holds the lock.
//
// pgx reads a result without rows at once, as that of a CALL. So a handler can leave such rows open, and nothing waits
// for them. The rows of Find are awaited even then: GORM may still ask for the types of their columns, which pgx
// overwrites in the next statement.
func (h handle) watchRows(hasOpenRows func() bool) {
	h.turn.hasOpenRows = hasOpenRows
	if wire, ok := h.savepoints.(busyReporter); ok && h.handsOutRows {
		h.turn.hasOpenRows = func() bool { return hasOpenRows() && wire.IsBusy() }
	}
}

func isOpen(rows *sql.Rows) bool {
	_, err := rows.Columns() // it fails once they are closed
	return err == nil
}

// A rowContext tells when a [sql.Row] has closed its rows, to which it gives no access. As the last step of a query,
// database/sql derives a context from this one, and it cancels that when it closes the rows. Package context reports
// both events through [rowContext.AfterFunc]. If database/sql derives no context, nothing waits for the row.
type rowContext struct {
	context.Context // has the values; it hides the parent's cancellation, or children would go past us
	parent          context.Context
	isLastActive    atomic.Pointer[atomic.Bool] // the last derived context has not been cancelled
}

func newRowContext(parent context.Context) *rowContext {
	return &rowContext{Context: context.WithoutCancel(parent), parent: parent}
}

func (c *rowContext) Deadline() (time.Time, bool) { return c.parent.Deadline() }
func (c *rowContext) Err() error                  { return c.parent.Err() }

// Done never returns nil, because database/sql derives nothing from a context that can't end.
func (c *rowContext) Done() <-chan struct{} {
	if done := c.parent.Done(); done != nil {
		return done
	}
	return neverDone
}

var neverDone = make(chan struct{})

// AfterFunc is called by package context for each derived context, and stop when that one is cancelled.
func (c *rowContext) AfterFunc(f func()) (stop func() bool) {
	isActive := new(atomic.Bool)
	isActive.Store(true)
	c.isLastActive.Store(isActive)
	stopParent := context.AfterFunc(c.parent, f)
	return func() bool {
		isActive.Store(false)
		return stopParent()
	}
}

func (c *rowContext) hasOpenRows() bool {
	isActive := c.isLastActive.Load()
	return isActive != nil && isActive.Load()
}

// failedRow returns a row whose Scan returns err. Only database/sql can make a row, and it gives one the error of a
// context that has ended, without using the connection.
func failedRow(tx *sql.Tx, err error) *sql.Row {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	return tx.QueryRowContext(failedContext{ended, err}, "")
}

type failedContext struct {
	context.Context
	err error
}

func (c failedContext) Err() error { return c.err }

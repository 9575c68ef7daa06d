package sqlitedb

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
	lib "modernc.org/sqlite/lib"
)

// whileBusy repeats f while somebody else has locked the file, for as long as the timeout.
// SQLite's own does not reach changes of the journal mode, nor connections of a caller's.
func whileBusy(ctx context.Context, timeout time.Duration, f func() error) error {
	started := time.Now()
	for {
		err := f()
		if code(err) != lib.SQLITE_BUSY || time.Since(started) > timeout {
			return wrap(err, timeout)
		}
		select {
		case <-ctx.Done():
			return &store.NotTakenError{Err: countersign.ContextError(ctx)}
		case <-timer.After(5 * time.Millisecond):
		}
	}
}

// busyStep is the longest wait inside of SQLite for the write lock, on drivers that may not interrupt it.
const busyStep = 50 * time.Millisecond

// awaitLock calls lock, which takes the write lock on the writer's connection. Its wait for other
// connections ends with the context, or after the busy timeout. modernc's driver does that by itself.
func (w *writer) awaitLock(ctx context.Context, lock func() error) error {
	if w.s.isModernc {
		return lock()
	}
	w.setBusyTimeout(min(busyStep, w.busy))
	defer w.setBusyTimeout(w.busy)
	return whileBusy(ctx, w.busy, func() error {
		if w.s == nil {
			return sql.ErrConnDone // the last attempt could not be rolled back
		}
		return lock()
	})
}

// setBusyTimeout has no error: with the old timeout, a wait only ends sooner or later.
func (w *writer) setBusyTimeout(timeout time.Duration) {
	if w.s != nil {
		_ = w.raw(func() error { return setPragma(context.Background(), w.s, busyTimeout(timeout)) })
	}
}

func busyTimeout(timeout time.Duration) string {
	return fmt.Sprintf("PRAGMA busy_timeout = %d", max(timeout.Milliseconds(), 1))
}

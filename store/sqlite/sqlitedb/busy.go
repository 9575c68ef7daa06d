package sqlitedb

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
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
		case <-timer.After(max(lockPoll, time.Since(started)/200)):
		}
	}
}

// takeConn takes a connection from a pool. That may be the caller's, and small, so the wait has a timeout.
func takeConn(ctx context.Context, db *sql.DB, timeout time.Duration) (*sql.Conn, error) {
	wait, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	started := time.Now()
	conn, err := db.Conn(wait)
	if err == nil {
		return conn, nil
	}
	err = orContextError(wait, err)
	if ctx.Err() == nil && errors.Is(err, context.DeadlineExceeded) {
		return nil, &store.BusyError{Waited: time.Since(started), Err: err}
	}
	return nil, err
}

// busyStep is the longest wait inside of SQLite for the write lock, on drivers that may not interrupt it.
const busyStep = 50 * time.Millisecond

// SQLite has no queue for its write lock, and its own wait soon tries only ten times a second. Writers of one store follow each other
// within microseconds, so they could keep another process out for as long as they have work. Hence a store tries much more often,
// and leaves a gap now and then while it is busy. It leaves gaps more often if another process has used one.
const (
	lockPoll = time.Millisecond // grows with the wait, so that the renewals after a long transaction still come first
	lockGap  = 2 * lockPoll

	gapEveryAlone  = 250 * time.Millisecond
	gapEveryShared = 20 * time.Millisecond
	sharedFor      = 10 * time.Second // after another connection was seen to write
)

// A lockUse is what a writer knows about the use of the write lock.
type lockUse struct {
	busySince   time.Time // the end of the last gap
	releasedAt  time.Time // the end of the last transaction
	sharedUntil time.Time
}

// awaitLock calls lock, which takes the write lock on the writer's connection. Its wait for other
// connections ends with the context, or after the busy timeout.
func (w *writer) awaitLock(ctx context.Context, lock func() error) error {
	w.leaveGap(ctx)
	now := time.Now()
	isLikelyFree := now.Sub(w.use.releasedAt) < lockGap && now.After(w.use.sharedUntil)
	if isLikelyFree && w.s.isModernc { // two changes of the timeout would cost 3% of a short transaction
		return lock()
	}
	w.setBusyTimeout(0)
	defer w.setBusyTimeout(w.busy)
	return whileBusy(ctx, w.busy, func() error {
		if w.s == nil {
			return sql.ErrConnDone // the last attempt could not be rolled back
		}
		err := lock()
		if code(err) == lib.SQLITE_BUSY {
			w.use.busySince = time.Now()
			w.use.sharedUntil = time.Now().Add(sharedFor)
		}
		return err
	})
}

// leaveGap pauses if the store has held the lock for too long without a gap.
func (w *writer) leaveGap(ctx context.Context) {
	now := time.Now()
	if now.Sub(w.use.releasedAt) >= lockGap {
		w.use.busySince = now
	}
	every := gapEveryAlone
	if now.Before(w.use.sharedUntil) {
		every = gapEveryShared
	}
	if now.Sub(w.use.busySince) < every || runner.IsUrgent(ctx) {
		return
	}
	before := w.dataVersion()
	_ = runner.Sleep(ctx, lockGap) // the caller notices if the context has ended
	w.use.busySince = time.Now()
	if w.dataVersion() != before {
		w.use.sharedUntil = w.use.busySince.Add(sharedFor)
	}
}

// dataVersion returns a number that changes when another connection commits, or 0 after an error.
func (w *writer) dataVersion() (version int64) {
	_ = w.raw(func() error {
		return w.s.query(context.Background(), "PRAGMA data_version", nil, func(v []driver.Value) error {
			version, _ = v[0].(int64)
			return nil
		})
	})
	return version
}

// setBusyTimeout has no error: with the old timeout, a wait only ends sooner or later.
func (w *writer) setBusyTimeout(timeout time.Duration) {
	if w.s != nil {
		_ = w.raw(func() error { return setPragma(context.Background(), w.s, busyTimeout(timeout)) })
	}
}

func busyTimeout(timeout time.Duration) string {
	if timeout == 0 {
		return "PRAGMA busy_timeout = 0"
	}
	return fmt.Sprintf("PRAGMA busy_timeout = %d", max(timeout.Milliseconds(), 1))
}

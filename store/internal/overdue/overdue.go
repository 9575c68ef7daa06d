// Package overdue lets a backend abort the transaction of a handler that hangs.
//
// A worker or another runner abandons a handler [runner.Overtime] after its deadline, but Go can't stop the handler's
// goroutine. Its transaction would keep the write lock, or a connection, until the process ends. So the backend's InTx
// starts a [Watch] before it calls the handler, and the watch aborts the transaction from another goroutine.
//
// # Invariants
//
//   - No transaction commits after its context's deadline. So an abort never costs work that could have been committed,
//     and never meets a COMMIT.
//   - Either the watch or InTx gives back what the transaction holds, never both. [Watch.Stop] decides which.
//   - The handler can wake up at any moment. So an abort first makes all of the handler's handles fail, and only then
//     lets others have the lock or the connection.
//   - InTx still returns only when the handler has returned.
package overdue

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
)

// At returns when to abort a transaction that was begun with ctx, or the zero time if it is left alone.
//
// A transaction is left alone if it has no deadline, or if no runner has called its handler. Nobody has abandoned such
// a handler, and its locks may be all that keeps a second one from running alongside it.
func At(ctx context.Context) time.Time {
	deadline, hasDeadline := ctx.Deadline()
	if !hasDeadline || !handlertx.CallerOf(ctx).HasRunner() {
		return time.Time{}
	}
	if time.Until(deadline) > runner.LongestCall/2 { // a runner without a timeout, which needs no timer
		return time.Time{}
	}
	return deadline.Add(runner.Overtime)
}

// A Watch aborts one transaction if its handler is still running at a certain time. Only the goroutine that calls the
// handler may use it. The nil Watch never aborts.
type Watch struct {
	timer      *timer.Timer // nil once the watch is stopped
	aborting   sync.WaitGroup
	hasAborted bool
}

// Start calls abort at the given time, in a goroutine of its own, unless the watch is stopped before.
func Start(at time.Time, abort func()) *Watch {
	w := &Watch{}
	w.aborting.Add(1)
	w.timer = timer.AfterFunc(time.Until(at), func() {
		defer w.aborting.Done()
		abort()
	})
	return w
}

// Stop ends the watch, and reports whether it has aborted the transaction. It waits for an abort that is under way.
// Call it when the handler has returned or panicked. Further calls return the same result.
func (w *Watch) Stop() (hasAborted bool) {
	if w == nil {
		return false
	}
	if w.timer != nil && !w.timer.Stop() {
		w.aborting.Wait()
		w.hasAborted = true
	}
	w.timer = nil
	return w.hasAborted
}

// ErrAborted is the result of an aborted transaction. It replaces the handler's own error, which may only be a
// consequence of the abort.
var ErrAborted error = &store.NotTakenError{
	Err: fmt.Errorf("the transaction was rolled back, because its handler was still running %v after the timeout: %w",
		runner.Overtime, context.DeadlineExceeded),
}

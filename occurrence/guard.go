package occurrence

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign/internal/jobhost"
)

// errAbsent is in the cause of a handler that a [jobhost.Guard] has interrupted.
var errAbsent = errors.New("the server ends the leases of a worker that is not connected")

// startForStore runs a goroutine of a store in another process, until the run ends.
func (r *run) startForStore(f func(ctx context.Context)) {
	r.watching.Go(func() { f(r.ctx) })
}

// guardWith lets a store in another process stop the handler, until the task is finished. Call it before [task.work].
func (t *task) guardWith(guard jobhost.Guard) {
	leaveHost := t.leaveHost
	leaveGuard := guard(t.ID, t.Number, guardedTask{t})
	t.leaveHost = func() {
		leaveGuard()
		leaveHost()
	}
}

// A guardedTask is a task as a guard sees it.
type guardedTask struct{ t *task }

// Cancel implements [jobhost.Handler].
func (g guardedTask) Cancel() { g.t.stopAsCancelled() }

// Interrupt implements [jobhost.Handler]. The lease is kept, so that the job can be released when the store is back.
func (g guardedTask) Interrupt(reason error) {
	g.t.stop(&LeaseExpiredError{ID: g.t.ID, Err: fmt.Errorf("%w: %w", errAbsent, reason)})
}

package occurrence

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/jobhost"
)

// watchCancellations stops the handlers of cancelled jobs, until the run ends.
func (r *run) watchCancellations(source jobhost.Cancellations) {
	watcher := jobhost.Watcher{Source: source, Started: r.started, HasHandlerOfAge: r.hasHandlerOfAge, Stop: r.stopCancelled}
	r.watching.Go(watcher.Listen(r.ctx)) // before the first claim, so that no notice is missed
}

// hasHandlerOfAge reports whether a handler runs whose job was claimed at least so long ago.
func (r *run) hasHandlerOfAge(age time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for t := range r.tasks {
		if t.state.get() == taskRunning && time.Since(t.AskedAt) >= age {
			return true
		}
	}
	return false
}

// stopCancelled ends the contexts of these jobs' handlers.
func (r *run) stopCancelled(cancelled []jobhost.Job) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for t := range r.tasks {
		if slices.Contains(cancelled, t.job()) {
			t.stopAsCancelled()
		}
	}
}

func (t *task) stopAsCancelled() {
	t.jobState.move(jobLeased, jobCancelled)
	t.stop(&LeaseLostError{Lease: t.Lease, Current: t.Epoch + 1, State: Cancelled})
}

func (t *task) job() jobhost.Job { return jobhost.Job{Scope: t.Scope, Number: t.Number} }

// isCancelled reports whether the watcher or a renewal has found the job cancelled.
func (t *task) isCancelled() bool {
	lost, ok := errors.AsType[*LeaseLostError](context.Cause(t.leaseCtx))
	isFoundByRenewal := ok && lost.State == Cancelled
	return isFoundByRenewal || t.jobState.get() == jobCancelled
}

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

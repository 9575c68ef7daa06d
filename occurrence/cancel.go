package occurrence

import (
	"context"
	"errors"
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

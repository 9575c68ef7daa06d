package occurrence

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/jobhost"
)

// cancelPoll is how often a worker looks for cancelled jobs without a notice, at most. It does not
// look for jobs that are younger, so short jobs cost no reads.
const cancelPoll = 250 * time.Millisecond

// watchCancellations stops the handlers of cancelled jobs, until the run ends.
func (r *run) watchCancellations(source jobhost.Cancellations) {
	woken, leave := source.Listen() // before the first claim, so that no notice is missed
	r.watching.Go(func() {
		defer func() { leave() }()
		var poll <-chan time.Time // nil while no handler runs
		for {
			started := r.started
			if poll != nil {
				started = nil
			}
			age := cancelPoll
			select {
			case <-r.ctx.Done():
				return
			case <-started:
			case <-poll:
			case <-woken:
				leave()
				woken, leave = source.Listen()
				age = 0
			}
			pause := cancelPoll
			if r.hasHandlerOfAge(age) {
				pause = max(pause, r.stopCancelled(source))
			}
			poll = nil
			if r.hasHandlerOfAge(0) {
				poll = time.After(pause)
			}
		}
	})
}

// hasHandlerOfAge reports whether a handler runs whose job was claimed at least so long ago.
func (r *run) hasHandlerOfAge(age time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for t := range r.tasks {
		if !t.finished.Load() && time.Since(t.AskedAt) >= age {
			return true
		}
	}
	return false
}

// stopCancelled looks for cancelled jobs once, and returns when to look again.
func (r *run) stopCancelled(source jobhost.Cancellations) time.Duration {
	ctx, cancel := context.WithTimeout(r.ctx, shortestReport)
	defer cancel()
	cancelled, pause, err := source.Find(ctx)
	if err != nil {
		return time.Second // claims and renewals report the errors of the database
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for t := range r.tasks {
		if slices.Contains(cancelled, t.job()) {
			t.cancelled.Store(true)
			t.stop(&LeaseLostError{Lease: t.Lease, Current: t.Epoch + 1, State: Cancelled})
		}
	}
	return pause
}

func (t *task) job() jobhost.Job { return jobhost.Job{Scope: t.Scope, Number: t.Number} }

// isCancelled reports whether the watcher or a renewal has found the job cancelled.
func (t *task) isCancelled() bool {
	lost, ok := errors.AsType[*LeaseLostError](context.Cause(t.held))
	return t.cancelled.Load() || ok && lost.State == Cancelled
}

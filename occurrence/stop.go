package occurrence

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/timer"
)

// stop waits for the handlers, and then ends their contexts.
func (r *run) stop() error {
	if r.wait(r.o.StopTimeout) {
		r.expire()
		return nil
	}
	r.mu.Lock()
	for t := range r.tasks {
		t.stop(errStopped)
	}
	r.mu.Unlock()
	if r.wait(lastMoment) {
		r.expire()
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	overrun := &OverrunError{}
	for t := range r.tasks {
		if t.state.get() == taskRunning {
			overrun.Occurrences = append(overrun.Occurrences, t.Claimed)
		}
	}
	if len(overrun.Occurrences) == 0 {
		return nil
	}
	return overrun
}

// expire ends the leases of this run that it does not know of, so that others needn't wait for them.
func (r *run) expire() {
	operations, ok := port.As[Operations](r.queue)
	if !ok || !r.unsure {
		return
	}
	ctx, cancel := context.WithTimeout(r.ctx, lastMoment)
	defer cancel()
	if _, err := operations.ExpireWorker(ctx, ExpireWorker{Scope: r.claim.Scope, Worker: r.claim.Worker}); err != nil {
		r.o.Logger.Warn("worker: leases of unknown claims end by themselves", "error", err)
	}
}

// wait reports whether all tasks are settled in time.
func (r *run) wait(most time.Duration) bool {
	due, stopTimer := timer.Start(most)
	defer stopTimer()
	for {
		r.mu.Lock()
		var next *task
		for t := range r.tasks {
			next = t
			break
		}
		r.mu.Unlock()
		if next == nil {
			return true
		}
		select {
		case <-next.done:
		case <-due:
			return false
		}
	}
}

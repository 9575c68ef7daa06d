package occurrence

import (
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
)

// stop waits for the handlers, and then ends their contexts.
func (r *run) stop() error {
	var recovering sync.WaitGroup // beside the handlers, which can take longer than a lost lease lasts
	recovering.Go(func() {
		r.intake.close()
		r.intake.passDoubt(r.ctx)
		r.recovery.Finish(r.ctx, r.o.Logger)
	})
	defer recovering.Wait()
	if r.wait(r.o.StopTimeout) {
		return nil
	}
	r.stopTasks()
	if r.wait(lastMoment) {
		return nil
	}
	return overrunOf(r.runningTasks())
}

// stopTasks ends the contexts of all handlers.
func (r *run) stopTasks() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for t := range r.tasks {
		t.stop(errStopped)
	}
}

// runningTasks returns the tasks whose handlers have not returned.
func (r *run) runningTasks() (running []*task) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for t := range r.tasks {
		if t.state.get() == taskRunning {
			running = append(running, t)
		}
	}
	return running
}

// overrunOf returns the [*OverrunError] for tasks that are still running, or nil if there are none.
func overrunOf(running []*task) error {
	if len(running) == 0 {
		return nil
	}
	overrun := &OverrunError{}
	for _, t := range running {
		overrun.Occurrences = append(overrun.Occurrences, t.Claimed)
	}
	return overrun
}

// wait reports whether all tasks are settled in time.
func (r *run) wait(most time.Duration) bool {
	due, stopTimer := timer.Start(most)
	defer stopTimer()
	return r.waitUntil(due)
}

// waitUntil reports whether all tasks are settled before due is closed.
func (r *run) waitUntil(due <-chan struct{}) bool {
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

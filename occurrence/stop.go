package occurrence

import (
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
)

// stop waits for the handlers, and then ends their contexts.
func (r *run) stop() error {
	var recovering sync.WaitGroup // beside the handlers, which can take longer than a lost lease lasts
	recovering.Go(func() { r.recovery.Finish(r.ctx, r.o.Logger) })
	defer recovering.Wait()
	if r.wait(r.o.StopTimeout) {
		return nil
	}
	r.mu.Lock()
	for t := range r.tasks {
		t.stop(errStopped)
	}
	r.mu.Unlock()
	if r.wait(lastMoment) {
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

package jobstep

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign/internal/timer"
)

// ErrStillRunning refuses to complete a job beside one of its steps.
var ErrStillRunning = errors.New("it is still running, so the job can't be completed: let the handler wait for its goroutines")

// Leave ends a step that has entered. ctx and err are the step's.
func (a *Attempt) Leave(ctx context.Context, name string, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.names[name] = false
	a.running--
	a.broadcast()
	if err == nil || !a.hasReturned {
		return
	}
	err = fmt.Errorf("step %.80q has failed after its handler had returned: %w", name, err)
	if ctx.Err() != nil {
		a.cutLate = cmp.Or(a.cutLate, err)
		return
	}
	a.failedLate = cmp.Or(a.failedLate, err)
}

// NoteReturn says that the handler has returned. It returns the name of a step that is still running, or "". Once none is, no
// step can enter any more.
func (a *Attempt) NoteReturn() (running string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.hasReturned = true
	return a.runningName()
}

// AwaitLateSteps follows [Attempt.NoteReturn]. It waits until no step runs, and returns an error of theirs that the handler has
// missed. ctx is the handler's. A step that the handler itself has cancelled is not missed.
func (a *Attempt) AwaitLateSteps(ctx context.Context) error {
	a.awaitSteps(nil)
	a.mu.Lock()
	defer a.mu.Unlock()
	if ctx.Err() != nil {
		return cmp.Or(a.failedLate, a.cutLate)
	}
	return a.failedLate
}

// FindRunning returns the name of a running step, or "". Steps that were just cancelled get a moment to end. It can't wait
// longer, because its caller's transaction may keep them from storing their results.
func (a *Attempt) FindRunning() string {
	a.mu.Lock()
	running := a.running
	a.mu.Unlock()
	if running == 0 {
		return ""
	}
	over, stop := timer.Start(grace)
	defer stop()
	return a.awaitSteps(over)
}

// awaitSteps waits until no step runs, or until over gets a value. Then it returns the name of a running step.
func (a *Attempt) awaitSteps(over <-chan struct{}) (running string) {
	for {
		a.mu.Lock()
		running = a.runningName()
		if running == "" {
			a.mu.Unlock()
			return ""
		}
		changed := a.nextChange()
		a.mu.Unlock()
		select {
		case <-changed:
		case <-over:
			return running
		}
	}
}

// runningName needs a.mu.
func (a *Attempt) runningName() string {
	if a.running == 0 {
		return ""
	}
	for name, isRunning := range a.names {
		if isRunning {
			return name
		}
	}
	return ""
}

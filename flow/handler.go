package flow

import (
	"cmp"
	"errors"
	"fmt"
	"runtime"
	"runtime/debug"
	"time"

	"github.com/countersign/countersign/internal/errorgroup"
	"github.com/countersign/countersign/internal/errtext"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
)

// mostIgnored is how many steps a handler can begin after its run was suspended. Then its goroutine is ended, because a loop that
// repeats a step until it succeeds would never end.
const mostIgnored = 100

// A returned is what has become of a handler.
type returned struct {
	result    []byte
	failure   *flowstore.Failure
	continues bool
	fault     string // a clause about a handler that has none of these

	site        []uintptr // of the panic that has ended it, or nil: see [panicSite]
	isAbandoned bool
}

// callHandler runs the handler in a goroutine of its own. It returns when the handler has ended or was abandoned, and no step runs.
func (f *Run) callHandler(input []byte) returned {
	f.activeAt = time.Now()
	ended := make(chan returned, 1)
	go func() {
		r := returned{fault: "its handler has ended its goroutine"}
		defer func() {
			if p := recover(); p != nil {
				text := errtext.WithoutRequestURLs(errorgroup.DescribePanic(p, debug.Stack()))
				r = returned{fault: "its handler has panicked: " + text}
			}
			if r.fault != "" {
				r.site = panicSite(callers())
			}
			ended <- r
		}()
		r = classify(f.handler(f, input))
	}()
	r := f.awaitHandler(ended)
	f.awaitStep(r)
	f.starts = startBatch{} // what a panic in the input function of an All has left was never started
	return r
}

func classify(result []byte, err error) returned {
	switch {
	case err == nil:
		return returned{result: result}
	case IsFinal(err):
		return returned{failure: failureOf(err)}
	case isContinue(err):
		return returned{continues: true}
	case jobstep.ThrottleOf(err) != nil: // each replay would return it again
		return returned{fault: fmt.Sprintf("its handler has returned Throttled, which only the function of a step can do: %s", textOf(err))}
	}
	const text = "its handler has returned an error that is not final (to fail a flow, declare the error with flow.NewError): %s"
	return returned{fault: fmt.Sprintf(text, textOf(err))}
}

// awaitHandler gives up on a handler that takes as long between two steps as a step may take.
func (f *Run) awaitHandler(ended <-chan returned) returned {
	limit := f.defaults.limit() + runner.Overtime
	for left := limit; left > 0; {
		over, stop := timer.Start(left)
		select {
		case r := <-ended:
			stop()
			return r
		case <-over:
		}
		f.mu.Lock()
		left = limit
		if f.running == "" {
			left -= time.Since(f.activeAt)
		}
		f.mu.Unlock()
	}
	return returned{fault: fmt.Sprintf("its handler has neither returned nor made a step for %v", limit), isAbandoned: true}
}

// awaitStep lets no more steps begin, and waits for one that a goroutine of the handler has left running.
func (f *Run) awaitStep(r returned) {
	f.mu.Lock()
	f.isReturned = true
	if f.running == "" {
		f.isFinished = f.verdict == nil && !r.isAbandoned
		f.mu.Unlock()
		return
	}
	f.suspendLocked(mistake("its handler has returned while step %.80q was running: for parallel work, start children", f.running))
	idle := make(chan struct{})
	f.idle = idle
	f.mu.Unlock()
	<-idle
}

// enter makes a step the running one, and stores the starts that come before it. Without an error, the step must call
// [Run.leave].
func (f *Run) enter(name string) error {
	if err := f.takeOver(name); err != nil {
		return err
	}
	err := f.storeStarts()
	if err != nil {
		f.leave()
	}
	return err
}

// takeOver is [Run.enter] for a step that can join the [startBatch].
func (f *Run) takeOver(name string) error {
	if f == nil || f.program == nil {
		return errNoRun
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case f.undoing != "" && f.verdict == nil: // the handler has returned, so in whichever goroutine, this comes from the undo
		f.isNested = true
		f.suspendLocked(mistake("step %.80q begins inside the undo of step %.80q: steps can't overlap or nest, so let the undo do that work itself", name, f.undoing))
		return errSuspended
	case f.verdict != nil || f.isReturned:
		f.ignored++
		if f.ignored > mostIgnored {
			runtime.Goexit()
		}
		if f.isFinished && f.undoing == "" {
			return f.refuseLateStep(name)
		}
		return errSuspended
	case f.running != "":
		f.isNested = jobstep.IsStackMarked()
		f.suspendLocked(mistake("step %.80q begins while step %.80q is running: steps can't overlap or nest, so start children for parallel work", name, f.running))
		return errSuspended
	}
	f.running = cmp.Or(name, "-")
	return nil
}

// refuseLateStep logs the first step that a goroutine begins after the handler has finished, because nobody may look at its error.
// The caller holds mu.
func (f *Run) refuseLateStep(name string) error {
	if f.live != nil && f.ignored == 1 {
		const text = "worker: a step was not made, because its flow's handler had returned: wait for its goroutine, or start a child"
		f.live.attempt.Host().Logger().Error(text, "step", name)
	}
	return errHandlerReturned
}

// setUndoing says whose undo is running. The name is empty after it.
func (f *Run) setUndoing(name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.undoing = name
}

// noteErrorOfFunction recognises a step that a step's function has begun in another goroutine. When it began, it looked like
// parallel work of the handler, but only such a step can have given the function this error.
func (f *Run) noteErrorOfFunction(err error) {
	if !errors.Is(err, errSuspended) {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.isNested = f.isNested || f.verdict != nil
}

func (f *Run) hasNestedStep() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.isNested
}

func (f *Run) leave() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.running = ""
	f.status.place = 2 * f.matched
	f.activeAt = time.Now()
	if f.idle != nil {
		close(f.idle)
		f.idle = nil
	}
}

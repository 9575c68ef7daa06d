package flow

import (
	"runtime"
	"slices"
)

// This file is about steps in deferred functions.
//
// A step that began during a panic would change the history because of a bug, and the repaired code would not match it. But a deferred
// function that has recovered looks the same: the panic stays on the stack until the function returns. So the step is put off, which
// suspends the run. If the handler then ends with that panic, the flow is held. Otherwise the handler is called again, and may make
// this step. That includes a handler that ends with a plain error or a later panic, because the missing result can cause those.
//
// All that is said of a panic also holds for [runtime.Goexit]. A step sees only the panics of its own goroutine.

// A putOff is a step that was asked for during a panic.
type putOff struct {
	step string
	site []uintptr // of the panic: see [panicSite]
}

// isRecoveredBy reports whether a handler has got over the panic.
func (p *putOff) isRecoveredBy(r returned) bool {
	return !r.isAbandoned && !slices.Equal(r.site, p.site)
}

// callers returns the whole stack of this goroutine.
func callers() []uintptr {
	stack := make([]uintptr, 32)
	n := runtime.Callers(0, stack)
	for n == len(stack) {
		stack = make([]uintptr, 4*n)
		n = runtime.Callers(0, stack)
	}
	return stack[:n]
}

// panicSite returns the calls that have led to the first panic on a stack, or nil if there is none.
func panicSite(stack []uintptr) []uintptr {
	for i, pc := range slices.Backward(stack) {
		if name := runtime.FuncForPC(pc - 1).Name(); name == "runtime.gopanic" || name == "runtime.Goexit" {
			return stack[i+1:]
		}
	}
	return nil
}

// checkPanic puts a step off if it is asked for during a panic that the handler is not known to recover.
func (s *step) checkPanic() error {
	f := s.run
	if f.recovered[s.Name] {
		return nil
	}
	site := panicSite(callers())
	if site == nil {
		return nil
	}
	return f.suspend(verdict{putOff: &putOff{step: s.Name, site: site}})
}

// runHandler calls the handler, and calls it again each time that it has recovered from a panic which has put a step off.
func (f *Run) runHandler(input []byte) returned {
	for {
		r := f.callHandler(input)
		suspended := f.suspension()
		if suspended == nil || suspended.putOff == nil {
			return r
		}
		f.overrule()
		if !suspended.putOff.isRecoveredBy(r) { // r has the fault that holds the flow
			f.skip(suspended.putOff.step)
			return r
		}
		f.recovered[suspended.putOff.step] = true
		f.rewind()
	}
}

// rewind forgets what the handler has asked for. The history stays, with the steps that this run has made.
func (f *Run) rewind() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.replay = newReplay()
	f.status.place = 0
	f.isReturned = false
	f.isFinished = false
	f.ignored = 0
	f.skipped = nil
}

// skip notes a step that the handler has asked for in vain.
func (f *Run) skip(name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.skipped) <= mostIgnored && !slices.Contains(f.skipped, name) {
		f.skipped = append(f.skipped, name)
	}
}

// logSkipped warns of the steps that a cancelled flow will never make, although its handler has asked for them after its suspension.
// It names the last ones, because deferred functions run last.
func (f *Run) logSkipped() {
	f.mu.Lock()
	names := slices.DeleteFunc(slices.Clone(f.skipped), func(name string) bool { return f.stored[name] != nil })
	f.mu.Unlock()
	if len(names) == 0 || f.live == nil {
		return
	}
	const text = "worker: a cancelled flow skips a step that was asked for after its suspension, such as a deferred one; " +
		"to clean up after a cancellation, declare an undo with flow.UndoStep"
	f.live.attempt.Host().Logger().Warn(text, "step", listOf(names[max(len(names)-mostNamed, 0):], len(names)))
}

package jobstep

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/countersign/countersign"
)

// A Halt ends an attempt, whatever its handler returns.
type Halt struct {
	Err    error // what the step has returned; nil if nothing has halted the attempt
	Reason Reason
	// Wait releases the job after a sleep or a call in doubt. For other reasons it is nil, and the worker settles the job.
	Wait func(ctx context.Context) error
}

// A Reason says why an attempt is halted. Among concurrent steps the first one counts, because it may have caused the others by
// ending their context. There are two exceptions. A sleep gives way to a call in doubt: it is not stored then, and begins later.
// And a blocked attempt takes any other reason, because it goes on with stored steps and look-ups.
type Reason int

// The reasons of halts.
const (
	Sleeping Reason = iota + 1
	InDoubt
	Failed
	Stopping    // a step was not admitted, because the worker stops
	Blocked     // a step was not admitted, because a call of an earlier attempt is in doubt
	Unavailable // the function of a step has not begun, because the store was unavailable
)

// Interrupted returns why a step can't even return its stored result now, or nil.
func (a *Attempt) Interrupted(ctx context.Context) error {
	if halt := a.Halted(); halt.Err != nil && halt.Reason != Blocked {
		return halt.Err
	}
	if a.held != nil && a.held.Err() != nil {
		return countersign.ContextError(a.held)
	}
	if ctx.Err() != nil {
		return countersign.ContextError(ctx)
	}
	return nil
}

// Halt lets no more steps begin, and returns the error for the handler. A worker releases the job when the handler has returned.
// Without a worker, Halt does so itself.
func (a *Attempt) Halt(ctx context.Context, h Halt) error {
	if a.held == nil && h.Wait != nil {
		if err := h.Wait(ctx); err != nil {
			return err
		}
	}
	a.setHalt(h)
	return h.Err
}

// Fail halts the attempt as a failure, and returns err.
func (a *Attempt) Fail(err error) error {
	a.setHalt(Halt{Err: err, Reason: Failed})
	return err
}

func (a *Attempt) setHalt(h Halt) {
	a.mu.Lock()
	defer a.mu.Unlock()
	givesWay := a.halt.Reason == Blocked || (a.halt.Reason == Sleeping && h.Reason == InDoubt)
	if a.halt.Err == nil || givesWay {
		a.halt = h
		a.broadcast()
	}
}

// Halted returns what has halted the attempt, or the zero value.
func (a *Attempt) Halted() Halt {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.halt
}

// NoteRead says how the handler has read the result of another job's step. It can try several types, so only the last one counts.
func (a *Attempt) NoteRead(name string, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !IsMisfit(err) {
		delete(a.misfits, name)
		return
	}
	if a.misfits == nil {
		a.misfits = map[string]error{}
	}
	a.misfits[name] = err
}

// FailIfUnread halts the attempt if a result of [Attempt.NoteRead] has not fitted. Call it when the handler is about to end.
func (a *Attempt) FailIfUnread() {
	a.mu.Lock()
	var first error
	if len(a.misfits) > 0 {
		first = a.misfits[slices.Min(slices.Collect(maps.Keys(a.misfits)))]
	}
	a.mu.Unlock()
	if first != nil {
		_ = a.Fail(first)
	}
}

// ErrRoutine matches the errors of a handler whose job or flow only waits, or whose flow was cancelled.
var ErrRoutine = errors.New("it is no failure")

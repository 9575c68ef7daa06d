package runner

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/countersign/countersign/internal/errorgroup"
)

var errGoexit error = goexit{}

type goexit struct{}

func (goexit) Error() string { return "the handler ended its goroutine" }

// A PanicError is the error of a handler that has panicked.
type PanicError struct{ text string }

func (e *PanicError) Error() string { return e.text }

// Call calls a handler with a time limit, and sets *err to its error. A panic is an error, too.
// If the handler ends its goroutine with [runtime.Goexit], as testing.T.FailNow does, Call
// doesn't return, but *err is set when the deferred functions of its callers run.
func Call(ctx context.Context, limit time.Duration, err *error, handler func(ctx context.Context) error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	*err = errGoexit
	defer func() {
		if p := recover(); p != nil {
			*err = &PanicError{"panic: " + errorgroup.DescribePanic(p, debug.Stack())}
		}
	}()
	*err = handler(ctx)
	_ = IsNever(*err) || errors.Is(*err, ErrStuck) // an error that panics when it is unwrapped or compared does so here
	if *err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		*err = stoppedAfter(limit, *err)
	}
}

func stoppedAfter(limit time.Duration, err error) error {
	if limit < time.Millisecond {
		return fmt.Errorf("the handler was stopped after %v: %w; give its timeout a unit, as in %d * time.Second", limit, err, int64(limit))
	}
	return fmt.Errorf("the handler was stopped after %v: %w", limit, err)
}

// Redacted implements the interface of [errtext.Describe]. It leaves out the value and the stack, which can quote data.
// The name of a function can't.
func (e *PanicError) Redacted() string {
	if function := errorgroup.PanickingFunction(e.text); function != "" {
		return "the handler has panicked in " + function
	}
	return "the handler has panicked"
}

// WithoutMarks returns the error inside the marks of [Never] and [NotDone], or err itself.
func WithoutMarks(err error) error { return WithoutNotDone(Unmarked(err)) }

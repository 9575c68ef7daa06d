package runner

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/timer"
)

// IsFinal reports whether repeating a request can't help: it was refused, or the store is closed.
func IsFinal(err error) bool {
	return errors.Is(err, countersign.ErrRefused) || errors.Is(err, countersign.ErrClosed)
}

// Poll calls step at least once, and then until ctx ends or step's error [IsFinal]. It returns the
// context's error if there is one, and otherwise that of step.
//
// Any other error goes to warn, and is followed by a [Backoff]. A step that succeeds and reports
// progress resets the backoff. There is no pause after a success, so step must block while it has no work.
func Poll(ctx context.Context, step func(ctx context.Context) (progressed bool, err error), warn func(err error)) error {
	var backoff Backoff
	for {
		progressed, err := step(ctx)
		switch {
		case ctx.Err() != nil:
			return countersign.ContextError(ctx)
		case IsFinal(err):
			return err
		case err != nil:
			warn(err)
			ended := backoff.Sleep(ctx)
			if ended != nil {
				return ended
			}
		case progressed:
			backoff.Reset()
		}
	}
}

// WithGrace returns a context for the handlers of a loop that stops with ctx. It has the values of
// ctx, and ends a grace period later, or when it is cancelled.
func WithGrace(ctx context.Context, grace time.Duration) (context.Context, context.CancelFunc) {
	draining, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { timer.AfterFunc(grace, cancel) })
	return draining, func() {
		stop()
		cancel()
	}
}

package occurrence

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
)

// settle stores the outcome of an attempt. It tries at least once, and then until the lease has ended.
func (t *task) settle(outcome error) {
	cancelled := t.isCancelled()
	if cancelled {
		t.log().Warn("worker: a running job was cancelled")
	} else if outcome != nil {
		t.log().Warn("worker: an attempt has failed", "error", fmt.Sprint(outcome)) // Error can panic
	}
	var backoff runner.Backoff
	for {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(t.run.ctx), max(t.o.Lease/4, shortestReport))
		err := t.report(ctx, outcome)
		cancel()
		switch {
		case err == nil, cancelled && errors.Is(err, countersign.ErrRefused):
			return
		case errors.Is(err, countersign.ErrRefused), errors.Is(err, countersign.ErrClosed), t.held.Err() != nil:
			t.log().Warn("worker: the outcome of an attempt does not count", "error", err)
			return
		}
		_ = backoff.Sleep(t.held)
	}
}

// report tells the queue what has become of an attempt.
func (t *task) report(ctx context.Context, outcome error) error {
	var err error
	early, isEarly := errors.AsType[*notYet](outcome)
	isHopeless := runner.IsNever(outcome)
	switch {
	case outcome == nil:
		_, err = t.queue.CompleteOccurrence(ctx, CompleteOccurrence{Scope: t.Scope, Lease: t.Lease})
	case isEarly:
		_, err = t.queue.ReleaseOccurrence(ctx, ReleaseOccurrence{Scope: t.Scope, Lease: t.Lease, Delay: early.delay})
	case errors.Is(outcome, errNotStarted), !isHopeless && t.stopped.Load(): // by no fault of its own
		_, err = t.queue.ReleaseOccurrence(ctx, ReleaseOccurrence{Scope: t.Scope, Lease: t.Lease})
	case t.returned.Load() && t.starvation.Explains(outcome):
		_, err = t.queue.ReleaseOccurrence(ctx, ReleaseOccurrence{Scope: t.Scope, Lease: t.Lease, Delay: FirstRetry})
	default:
		_, err = t.queue.FailOccurrence(ctx, FailOccurrence{Scope: t.Scope, Lease: t.Lease, Error: fmt.Sprint(outcome), Never: isHopeless})
	}
	return err
}

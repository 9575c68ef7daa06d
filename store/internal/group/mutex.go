package group

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
)

// A timedMutex is a mutex whose wait can end with a context or a timeout. It is locked while the channel is full, so a select can lock it too.
type timedMutex chan struct{}

func newTimedMutex() timedMutex { return make(timedMutex, 1) }

// lock returns a [*store.NotTakenError] if ctx ends first, and a [*store.BusyError] after the timeout. It gets a free mutex in any case.
func (m timedMutex) lock(ctx context.Context, timeout time.Duration) error {
	select {
	case m <- struct{}{}:
		return nil
	default:
	}
	expired, stopTimer := timer.Start(timeout)
	defer stopTimer()
	select {
	case m <- struct{}{}:
		return nil
	case <-ctx.Done():
		return &store.NotTakenError{Err: countersign.ContextError(ctx)}
	case <-expired:
		return &store.BusyError{Waited: timeout}
	}
}

func (m timedMutex) unlock() { <-m }

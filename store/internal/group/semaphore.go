package group

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
)

// A Semaphore admits as many holders as its channel has capacity.
// Each holder has an element in the channel, so a select can acquire a slot too.
type Semaphore chan struct{}

// Acquire waits for a slot. It returns a [*store.NotTakenError] if ctx ends first, and a [*store.BusyError] after the
// timeout. It gets a free slot in any case.
func (s Semaphore) Acquire(ctx context.Context, timeout time.Duration) error {
	select {
	case s <- struct{}{}:
		return nil
	default:
	}
	expired, stopTimer := timer.Start(timeout)
	defer stopTimer()
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
		return &store.NotTakenError{Err: countersign.ContextError(ctx)}
	case <-expired:
		return &store.BusyError{Waited: timeout}
	}
}

// Release frees a slot that the caller has acquired.
func (s Semaphore) Release() { <-s }

package flow

import (
	"context"
	"sync"

	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
)

// watchCancellation returns the context for an attempt of a step. If the step is [Interruptible], that ends when the flow is cancelled.
// The run keeps its lease, which the undos need. Call stop after the attempt: it returns the cancellation, or nil.
func (s *step) watchCancellation() (ctx context.Context, stop func() *flowstore.Cancellation) {
	f := s.run
	mayMatter := s.HasUndo || s.IsIrreversible // in the history, whatever the code says
	if !s.isInterruptible || mayMatter || f.isIrreversible {
		return f.live.ctx, func() *flowstore.Cancellation { return nil }
	}
	ctx, interrupt := context.WithCancelCause(f.live.ctx)
	var found *flowstore.Cancellation
	var watching sync.WaitGroup
	watching.Go(func() {
		for {
			cancellation, err := f.live.store.Flows().AwaitCancellation(runner.Urgent(ctx), f.ref)
			if err == nil {
				found = &cancellation
				interrupt(ErrCancelled)
				return
			}
			if runner.Sleep(ctx, occurrence.FirstRetry) != nil { // the worker reports the errors of the database
				return
			}
		}
	})
	return ctx, func() *flowstore.Cancellation {
		interrupt(nil)
		watching.Wait()
		return found
	}
}

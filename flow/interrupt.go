package flow

import (
	"context"
	"sync"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
)

// watchCancellation returns the function for an attempt of a step. If the step is [Interruptible], the context of that function ends when
// the flow is cancelled. Call stop after the attempt: it returns the cancellation, or nil.
//
// No other context ends. The run keeps its lease, which the undos need. And [callAside] keeps waiting, so no undo overtakes a function
// that takes its time to stop.
func (s *step) watchCancellation(do stepFunc) (_ stepFunc, stop func() *flowstore.Cancellation) {
	f := s.run
	mayMatter := s.HasUndo || s.IsIrreversible // in the history, whatever the code says
	if !s.isInterruptible || mayMatter || f.isIrreversible {
		return do, func() *flowstore.Cancellation { return nil }
	}
	watch, endWatch := context.WithCancelCause(f.live.ctx)
	var found *flowstore.Cancellation
	var watching sync.WaitGroup
	watching.Go(func() {
		for {
			cancellation, err := f.live.store.Flows().AwaitCancellation(runner.Urgent(watch), f.ref)
			if err == nil {
				found = &cancellation
				endWatch(ErrCancelled)
				return
			}
			if runner.Sleep(watch, occurrence.FirstRetry) != nil { // the worker reports the errors of the database
				return
			}
		}
	})
	interruptible := func(ctx context.Context, key string) (any, error) {
		ctx, interrupt := context.WithCancelCause(ctx)
		defer interrupt(nil)
		defer context.AfterFunc(watch, func() { interrupt(context.Cause(watch)) })()
		return do(ctx, key)
	}
	return interruptible, func() *flowstore.Cancellation {
		endWatch(nil)
		watching.Wait()
		return found
	}
}

package runner

import (
	"context"
	"time"
)

// Retry says how to repeat the write of a handler's result. With the zero value, attempts and pauses
// end with the context.
type Retry struct {
	// AttemptTimeout gives each attempt a time limit of its own, in place of the context's end. If the
	// context ends during a pause, one last attempt follows. That is for the context of a [Lease], which
	// ends while the store may still accept the result.
	AttemptTimeout time.Duration

	// FinishPause keeps the context's end from shortening the pause before that last attempt. The store
	// has longer to come back, and the runner takes longer to stop.
	FinishPause bool
}

// Do calls write at least once, and again after a [Backoff] until it succeeds, its error [IsFinal],
// or ctx has ended. It returns the last error of write.
func (r Retry) Do(ctx context.Context, write func(ctx context.Context) error) error {
	var backoff Backoff
	for {
		err := r.attempt(ctx, write)
		if err == nil || IsFinal(err) || ctx.Err() != nil {
			return err
		}
		pausing := ctx
		if r.FinishPause {
			pausing = context.WithoutCancel(ctx)
		}
		_ = backoff.Sleep(pausing)
		if ctx.Err() != nil && r.AttemptTimeout == 0 {
			return err // another attempt would only replace it with the context's error
		}
	}
}

func (r Retry) attempt(ctx context.Context, write func(ctx context.Context) error) error {
	if r.AttemptTimeout == 0 {
		return write(ctx)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), r.AttemptTimeout)
	defer cancel()
	return write(ctx)
}

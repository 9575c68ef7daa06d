package runner

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/timer"
)

// A Backoff is a pause that grows with each failure. The zero Backoff begins with the shortest.
type Backoff struct{ pause time.Duration }

const longestPause = 5 * time.Second

// Sleep waits for longer than the last time, up to five seconds. It returns the context's error
// if that ends first.
func (b *Backoff) Sleep(ctx context.Context) error {
	b.pause = min(longestPause, 2*b.pause+10*time.Millisecond)
	return Sleep(ctx, b.pause)
}

// Reset makes the next pause the shortest again.
func (b *Backoff) Reset() { b.pause = 0 }

// Sleep waits for a time, or until the context ends: then it returns the context's error.
func Sleep(ctx context.Context, d time.Duration) error {
	due, stopTimer := timer.Start(d)
	defer stopTimer()
	select {
	case <-due:
		return nil
	case <-ctx.Done():
		return countersign.ContextError(ctx)
	}
}

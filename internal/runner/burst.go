package runner

import (
	"context"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/port"
)

// burstWait is the longest that a batch waits for the rest of a burst. That matters if a request fails before it is queued, or a
// wrapper of the store holds it back.
const burstWait = 5 * time.Millisecond

// WithBurst returns the context for n requests that begin at the same time, each in its own goroutine. They then share a commit.
// Otherwise the first one would begin its transaction before the last goroutines have run.
func WithBurst(ctx context.Context, n int) context.Context {
	missing := new(atomic.Int64)
	missing.Store(int64(n))
	return port.Mark(ctx, func(m *port.Marks) { m.Burst = missing })
}

// JoinBurst says that a request is about to be queued.
func JoinBurst(ctx context.Context) {
	if missing := port.MarksOf(ctx).Burst; missing != nil {
		missing.Add(-1)
	}
}

// AwaitBurst yields the processor until all requests of the context's burst have joined it.
func AwaitBurst(ctx context.Context) {
	missing := port.MarksOf(ctx).Burst
	if missing == nil {
		return
	}
	const maxYields = 4096 // under testing/synctest, the clock stands still during this loop
	deadline := time.Now().Add(burstWait)
	for range maxYields {
		if missing.Load() <= 0 || !time.Now().Before(deadline) {
			return
		}
		runtime.Gosched()
	}
}

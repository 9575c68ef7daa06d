package runner

import (
	"runtime"
	"sync/atomic"
	"time"
)

// burstWait is the longest that a batch waits for the rest of a burst. That matters if a request fails before it is queued, or a
// wrapper of the store holds it back.
const burstWait = 5 * time.Millisecond

// A Burst is a number of requests that begin at the same time, each in its own goroutine. With it they share a commit.
// Otherwise the first one would begin its transaction before the last goroutines have run. A nil *Burst does nothing.
type Burst struct{ missing atomic.Int64 }

// NewBurst returns the burst of n requests.
func NewBurst(n int) *Burst {
	b := &Burst{}
	b.missing.Store(int64(n))
	return b
}

// Join says that a request was queued.
func (b *Burst) Join() {
	if b != nil {
		b.missing.Add(-1)
	}
}

// Await yields the processor until all requests have joined.
func (b *Burst) Await() {
	if b == nil {
		return
	}
	const maxYields = 4096 // under testing/synctest, the clock stands still during this loop
	deadline := time.Now().Add(burstWait)
	for range maxYields {
		if b.missing.Load() <= 0 || !time.Now().Before(deadline) {
			return
		}
		runtime.Gosched()
	}
}

package fleet

import (
	"math/rand/v2"
	"sync"
	"time"
)

// A call is one run of a handler.
type call struct {
	enqueued, began time.Time
	work            time.Duration
}

// A callLog has the calls of all pods. It is safe for concurrent use.
type callLog struct {
	mu       sync.Mutex
	meanWork time.Duration
	calls    []call
}

func (l *callLog) setMeanWork(mean time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.meanWork = mean
}

// begin adds a call, and returns how long it must take. The durations vary, so that slots don't become free in waves.
func (l *callLog) begin(it item) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	work := rand.N(2*l.meanWork + 1)
	l.calls = append(l.calls, call{enqueued: it.Enqueued, began: time.Now(), work: work})
	return work
}

// all returns the calls in the order in which they began. The caller must not change them.
func (l *callLog) all() []call {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.calls
}

func (l *callLog) count() int { return len(l.all()) }

func (l *callLog) countEnqueuedAfter(t time.Time) (count int) {
	for _, c := range l.all() {
		if c.enqueued.After(t) {
			count++
		}
	}
	return count
}

// busySlots returns how many handlers were working in a period, on average. A handler that oversleeps gets no credit for that.
func (l *callLog) busySlots(from time.Time, length time.Duration) float64 {
	var total time.Duration
	for _, c := range l.all() {
		offset := c.began.Sub(from)
		total += max(min(offset+c.work, length)-max(offset, 0), 0)
	}
	return total.Seconds() / length.Seconds()
}

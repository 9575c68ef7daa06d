package storetest

import (
	"sync"
	"time"
)

// testClock is the clock of a case. It moves only if the case moves it.
type testClock struct {
	mu  sync.Mutex
	now time.Time
}

func newClock() *testClock {
	c := &testClock{}
	c.reset()
	return c
}

// reset sets a time with a fraction of a microsecond, which the store must truncate. The first fence
// of an observer is the time in microseconds, so here it is 1.
func (c *testClock) reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = time.Unix(0, 1_567).UTC()
}

// Now implements [countersign.Clock].
func (c *testClock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

func (c *testClock) pass(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = c.now.Add(d)
}

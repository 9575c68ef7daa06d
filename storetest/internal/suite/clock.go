package suite

import (
	"sync"
	"time"
)

// Clock is the clock of a case. It moves only if the case moves it.
type Clock struct {
	mu  sync.Mutex
	now time.Time
}

// NewClock returns a clock at the time that [Clock.Reset] sets.
func NewClock() *Clock {
	c := &Clock{}
	c.Reset()
	return c
}

// Reset sets a time with a fraction of a microsecond, which the store must truncate. The first fence
// of an observer is the time in microseconds, so here it is 1.
func (c *Clock) Reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = time.Unix(0, 1_567).UTC()
}

// Now implements [countersign.Clock].
func (c *Clock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

// Pass moves the clock.
func (c *Clock) Pass(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = c.now.Add(d)
}

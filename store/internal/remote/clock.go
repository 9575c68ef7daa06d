package remote

import (
	"sync"
	"time"
)

// A Clock goes on from the server's last answer, by a clock of this process that nobody can
// set. It does not trust an answer that is older than a minute, nor one from before this
// process was suspended. The zero Clock has no answer.
type Clock struct {
	mu     sync.Mutex
	server time.Time
	here   time.Time
}

// maxLag is how far a Clock can be behind the server. A clock that lags makes leases end early.
const maxLag = 250 * time.Millisecond

// Learn takes the server's answer to a request that was sent at the given time, and returns it. It
// does not keep a slow answer, which can be as old as the request.
func (c *Clock) Learn(server, sent time.Time) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if here := time.Now(); here.Sub(sent) <= maxLag {
		c.server, c.here = server.UTC(), here
	}
	return server.UTC()
}

// Now returns the server's time. If it is false, the server must be asked.
func (c *Clock) Now() (now time.Time, known bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	here := time.Now()
	passed := here.Sub(c.here)
	jump := here.Round(0).Sub(c.here.Round(0)) - passed // of the clock that can be set
	if c.here.IsZero() || passed > time.Minute || jump.Abs() > 100*time.Millisecond {
		return time.Time{}, false
	}
	return c.server.Add(passed), true
}

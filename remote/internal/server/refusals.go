package server

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/countersign/countersign/remote/internal/wire"
)

// refusalLogInterval is the minimum time between two lines about refusals, so that an overload does not flood the log.
const refusalLogInterval = 10 * time.Second

// A refusalCount counts the calls that have found no memory since the last line about them.
type refusalCount struct {
	mu       sync.Mutex
	unlogged int
	loggedAt time.Time
}

// add counts a refusal. It returns the number for a new line, or 0 if the last line is too recent.
func (r *refusalCount) add() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unlogged++
	if time.Since(r.loggedAt) < refusalLogInterval {
		return 0
	}
	count := r.unlogged
	r.unlogged = 0
	r.loggedAt = time.Now()
	return count
}

// logRefusal logs that a call has found no memory. A caller that has left during its wait was not refused.
func (c *call) logRefusal(ctx context.Context, err error) {
	if !errors.Is(err, wire.ErrOverloaded) || ctx.Err() != nil {
		return
	}
	if count := c.refusals.add(); count > 0 {
		c.log.WarnContext(ctx, "remote: a call is refused, because the server has no memory for it",
			"call", c.name, "caller", c.caller().Name, "refusals", count)
	}
}

package server

import (
	"context"
	"log/slog"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
)

// tickerLinger is how long a ticker outlasts its last call. So it keeps running between the claims of a worker that does not attend.
const tickerLinger = 5 * time.Second

// A ticker ticks the schedules of a scope for all its remote workers.
type ticker struct {
	schedules occurrence.Schedules
	scope     countersign.Scope
	log       *slog.Logger
}

func (t *ticker) run(ctx context.Context) { runner.TickSchedules(ctx, t.schedules, t.scope, t.log) }

// keepTicking has the schedules of a scope ticked during a long call. Call leave when that is over.
func (c *call) keepTicking(scope countersign.Scope) (leave func()) {
	if c.db.schedules == nil {
		return func() {}
	}
	_, leaveTicker := c.tickers.join(c.Server, scope, func() *ticker {
		return &ticker{schedules: c.db.schedules, scope: scope, log: c.log}
	})
	stopped := c.host.ctx
	return func() {
		lingering, cancel := context.WithTimeout(stopped, tickerLinger)
		context.AfterFunc(lingering, func() {
			cancel()
			leaveTicker()
		})
	}
}

// tickOnce records the ticks that are due, for a claim that does not wait. A ticker that started now would come too late for it.
func (c *call) tickOnce(ctx context.Context, scope countersign.Scope) {
	if c.db.schedules == nil || c.tickers.isRunning(scope) {
		return
	}
	if _, err := c.db.schedules.TickSchedules(ctx, scope); err != nil && ctx.Err() == nil {
		c.log.WarnContext(ctx, "remote: schedules could not be looked at", "error", err.Error())
	}
}

package inspect

import (
	"context"
	"time"

	"github.com/countersign/countersign"
)

// A TickReader is a [Reader] that finds recent jobs of schedules without knowing their expressions.
type TickReader interface {
	// RecentTicks returns the times of each schedule's ticks that are among the last jobs of its trigger, in no order. It looks at limit
	// jobs in each state, so other jobs of the trigger can hide ticks.
	RecentTicks(ctx context.Context, schedules []ScheduleName, limit int) (map[ScheduleName][]time.Time, error)
}

// A ScheduleName names a schedule, and the trigger of its jobs.
type ScheduleName struct {
	Scope       countersign.Scope
	ID, Trigger string
}

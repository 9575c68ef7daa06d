package schedules

import (
	"cmp"
	"context"
	"log/slog"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
)

// warnOfTwins logs once each schedule that records the same job as another one of its queue. Twins are due together, so it needs no read.
func (sc *Scheduler) warnOfTwins(ctx context.Context, scopes map[int64]countersign.Scope, plans []*tickPlan) {
	type twinKey struct {
		queue    int64
		schedule inspect.ScheduleKey
	}
	firstIDs := map[twinKey]string{}
	for _, plan := range plans {
		row := plan.before
		key := twinKey{row.Queue, inspect.KeyOfSchedule(row.Schedule)}
		twin, hasTwin := firstIDs[key]
		if !hasTwin {
			firstIDs[key] = row.ID
			continue
		}
		if _, isLogged := sc.loggedTwins.LoadOrStore(keyOfSchedule(row), true); isLogged {
			continue
		}
		scope := scopes[row.Queue]
		log := cmp.Or(port.MarksOf(ctx).Logger, slog.Default())
		log.WarnContext(ctx, "worker: two schedules record the same job at the same times: remove one with Unschedule",
			"subject", scheduleSubject(scope, row.ID), "error", "the other one is "+scheduleSubject(scope, twin))
	}
}

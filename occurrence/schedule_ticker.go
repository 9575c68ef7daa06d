package occurrence

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
)

const (
	longestTick = time.Minute // how long a worker waits before it looks at the schedules again
	changePause = time.Second // after a look, changed schedules wait so long, and share the next one
)

// tick looks after the schedules while a worker runs.
func (r *run) tick(ctx context.Context, schedules Schedules) {
	t := &ticker{log: r.o.Logger, warned: map[string]string{}}
	ctx = port.Mark(ctx, func(m *port.Marks) { m.ScheduleWatcher = t })
	for ctx.Err() == nil {
		next, err := schedules.TickSchedules(ctx, r.claim.Scope)
		if err != nil {
			if ctx.Err() == nil {
				r.o.Logger.WarnContext(ctx, "worker: schedules could not be looked at", "error", err)
			}
			next = time.Second
		}
		t.wait(ctx, min(cmp.Or(next, longestTick), longestTick))
	}
}

// A ticker is the [jobhost.ScheduleWatcher] of a running worker.
type ticker struct {
	log     *slog.Logger
	warned  map[string]string // what was logged last, by schedule
	changed <-chan struct{}   // nil if the store tells of no changes
	leave   func()
}

// Listen implements [jobhost.ScheduleWatcher].
func (t *ticker) Listen(changed <-chan struct{}, leave func()) {
	t.stopListening()
	t.changed = changed
	t.leave = leave
}

func (t *ticker) stopListening() {
	if t.leave != nil {
		t.leave()
	}
	t.changed = nil
	t.leave = nil
}

// Warn implements [jobhost.ScheduleWatcher].
func (t *ticker) Warn(schedule, lastError string) {
	if before, isKnown := t.warned[schedule]; isKnown && before == lastError {
		return
	}
	t.warned[schedule] = lastError
	if lastError == "" {
		t.log.Warn("worker: a schedule never ticks, because no date matches its expression: correct its day or its month", "subject", schedule)
		return
	}
	t.log.Warn("worker: a schedule's tick was not recorded", "subject", schedule, "error", lastError)
}

// wait waits until the next tick, or until a schedule has changed.
func (t *ticker) wait(ctx context.Context, next time.Duration) {
	defer t.stopListening()
	due, stopTimer := timer.Start(next)
	defer stopTimer()
	_ = runner.Sleep(ctx, min(next, changePause))
	select {
	case <-due:
	case <-t.changed:
	case <-ctx.Done():
	}
}

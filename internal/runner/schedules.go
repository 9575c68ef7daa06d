package runner

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/timer"
)

const (
	longestTick = time.Minute // how long a worker waits before it looks at the schedules again
	changePause = time.Second // after a look, changed schedules wait so long, and share the next one
)

// Schedules is the part of a store that records the ticks of schedules.
type Schedules interface {
	TickSchedules(ctx context.Context, scope countersign.Scope) (next time.Duration, err error)
}

// TickSchedules looks after the schedules of a scope, until ctx ends or the store is closed.
func TickSchedules(ctx context.Context, schedules Schedules, scope countersign.Scope, log *slog.Logger) {
	t := &ticker{log: log, warned: map[string]string{}}
	defer t.stopListening()
	ctx = port.Mark(ctx, func(m *port.Marks) {
		m.ScheduleWatcher = t
		m.Logger = log
	})
	for ctx.Err() == nil {
		next, err := schedules.TickSchedules(ctx, scope)
		if errors.Is(err, countersign.ErrClosed) {
			return
		}
		if err != nil {
			if ctx.Err() == nil {
				log.WarnContext(ctx, "worker: schedules could not be looked at", "error", err)
			}
			next = time.Second
		}
		t.wait(ctx, min(cmp.Or(next, longestTick), longestTick))
	}
}

// A ticker is the [jobhost.ScheduleWatcher] of [TickSchedules].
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
	_ = Sleep(ctx, min(next, changePause))
	select {
	case <-due:
	case <-t.changed:
	case <-ctx.Done():
	}
}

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
	maxTickPause = time.Minute // how long a worker waits before it looks at the schedules again
	changePause  = time.Second // after a look, changed schedules wait so long, and share the next one
)

// Schedules is the part of a store that records the ticks of schedules.
type Schedules interface {
	TickSchedules(ctx context.Context, scope countersign.Scope) (next time.Duration, err error)
}

// TickSchedules looks after the schedules of a scope, until ctx ends or the store is closed.
func TickSchedules(ctx context.Context, schedules Schedules, scope countersign.Scope, log *slog.Logger) {
	t := &ticker{schedules: schedules, scope: scope, log: log, warned: map[string]string{}}
	defer t.stopListening()
	for ctx.Err() == nil {
		t.listen()
		next, err := t.tick(ctx)
		if errors.Is(err, countersign.ErrClosed) {
			return
		}
		if err != nil {
			if ctx.Err() == nil {
				log.WarnContext(ctx, "worker: schedules could not be looked at", "error", err)
			}
			next = time.Second
		}
		t.wait(ctx, min(cmp.Or(next, maxTickPause), maxTickPause))
	}
}

// TickSchedulesOnce records the ticks that are due. Of the schedules' problems it logs only twins, because it would
// repeat the others in each call.
func TickSchedulesOnce(ctx context.Context, schedules Schedules, scope countersign.Scope, log *slog.Logger) error {
	t := &ticker{schedules: schedules, scope: scope, log: log}
	_, err := t.tick(ctx)
	return err
}

// A ticker ticks the schedules of one scope.
type ticker struct {
	schedules Schedules
	scope     countersign.Scope
	log       *slog.Logger
	warned    map[string]string // what was logged last, by schedule; nil if the ticker ticks only once
	changed   <-chan struct{}   // nil if the store tells of no changes
	leave     func()
}

// tick records the ticks that are due, and logs the problems that the store has found.
func (t *ticker) tick(ctx context.Context) (next time.Duration, err error) {
	next, err = t.schedules.TickSchedules(ctx, t.scope)
	p := port.Of(t.schedules)
	if p == nil {
		return next, err
	}
	for _, problem := range p.Schedules().TakeScheduleProblems(t.scope) {
		switch {
		case problem.Twin != "":
			t.log.WarnContext(ctx, "worker: two schedules record the same job at the same times: remove one with Unschedule",
				"subject", problem.Schedule, "error", "the other one is "+problem.Twin)
		case t.warned != nil:
			t.warn(problem.Schedule, problem.LastError)
		}
	}
	return next, err
}

// listen must come before the tick, so that no change is missed.
func (t *ticker) listen() {
	if p := port.Of(t.schedules); p != nil {
		t.changed, t.leave = p.Schedules().ListenForSchedules(t.scope)
	}
}

func (t *ticker) stopListening() {
	if t.leave != nil {
		t.leave()
	}
	t.changed = nil
	t.leave = nil
}

// warn logs why a schedule records no jobs, unless it has logged that last.
func (t *ticker) warn(schedule, lastError string) {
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

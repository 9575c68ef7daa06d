package occurrence

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
	"github.com/robfig/cron/v3"
)

// Limits of schedules.
const (
	MaxMissedTicks = 100             // how many missed ticks [MissedAll] records
	OnTime         = 5 * time.Minute // [MissedSkip] skips a tick that is older than this
	longestTick    = time.Minute     // how long a worker waits before it looks at the schedules again
)

// Scheduled is the kind of occurrences that a [Schedule] records.
const Scheduled Kind = "schedule"

// Missed says which ticks are recorded later if no worker was running when they were due.
type Missed string

const (
	MissedLast Missed = "last" // the latest one; the default
	MissedSkip Missed = "skip" // the latest one, if it is at most OnTime old
	MissedAll  Missed = "all"  // the latest MaxMissedTicks
)

// A Schedule records an occurrence at each of its ticks. All workers of the queue look after it, and each
// tick is recorded once.
type Schedule struct {
	ID      string // names the schedule in its queue
	Trigger string
	// Cron has five fields: minute, hour, day of the month, month, day of the week. Or it is one of @hourly,
	// @daily, @weekly, @monthly and @yearly.
	Cron string
	// TimeZone is a name such as "Europe/Berlin"; empty is UTC. When clocks change, a tick at a fixed hour
	// still comes once that day. A tick whose hour is * comes each real hour.
	TimeZone string
	Payload  []byte // JSON that matches the trigger's schema
	Missed   Missed
}

// Check returns the first error in the schedule.
func (s Schedule) Check() error {
	const prefix = len("schedule//2006-01-02T15:04:05Z")
	if err := countersign.CheckIdentityWithin("schedule", s.ID, countersign.MaxIdentityBytes-prefix); err != nil {
		return err
	}
	if _, err := s.clock(); err != nil {
		return err
	}
	switch s.Missed {
	case "", MissedLast, MissedSkip, MissedAll:
	default:
		return &countersign.MalformedError{Field: "missed ticks", Reason: "are none of last, skip and all"}
	}
	return Record{Trigger: s.Trigger, IdempotencyID: s.ID, Payload: s.Payload}.Check()
}

// A clock tells the ticks of a schedule.
type clock struct {
	cron.Schedule
	zone *time.Location
	wall bool // ticks are at fixed hours of the wall clock
}

func (s Schedule) clock() (clock, error) {
	text := strings.TrimSpace(s.Cron)
	if strings.ContainsAny(text, "=") || strings.HasPrefix(text, "@every") {
		return clock{}, &countersign.MalformedError{Field: "cron expression", Reason: "has a time zone or @every, which are not supported in it"}
	}
	parsed, err := cron.ParseStandard(text)
	if err != nil {
		return clock{}, &countersign.MalformedError{Field: "cron expression", Reason: fmt.Sprintf("can't be read: %.200v", err)}
	}
	zone, err := time.LoadLocation(s.TimeZone)
	if err != nil || s.TimeZone == "Local" {
		return clock{}, &countersign.MalformedError{Field: "time zone", Reason: "is unknown"}
	}
	fields := strings.Fields(text)
	everyHour := text == "@hourly" || len(fields) > 1 && fields[1] == "*"
	return clock{parsed, zone, !everyHour}, nil
}

// next returns the first tick after a time, or the zero time if there is none.
func (c clock) next(after time.Time) time.Time {
	if !c.wall {
		return c.Next(after.In(c.zone)).UTC()
	}
	// The expression is applied to the wall clock as if that never changed, so it finds each time once a
	// day. A time that does not exist becomes one in the hour after it.
	for wall := sameClock(after.In(c.zone), time.UTC).Add(-2 * time.Hour); ; {
		if wall = c.Next(wall); wall.IsZero() {
			return wall
		}
		tick := sameClock(wall, c.zone)
		if early := wall.Sub(sameClock(tick, time.UTC)); early > 0 {
			tick = tick.Add(early)
		}
		if tick.After(after) {
			return tick.UTC()
		}
	}
}

// sameClock returns the time at which clocks in a zone show what t shows.
func sameClock(t time.Time, zone *time.Location) time.Time {
	return time.Date(t.Year(), t.Month(), t.Day(), t.Hour(), t.Minute(), t.Second(), 0, zone)
}

// Ticks returns the ticks to record now, and when the next one comes. through is the time up to which
// ticks were recorded.
func (s Schedule) Ticks(through, now time.Time) (due []time.Time, next time.Time, err error) {
	c, err := s.clock()
	if err != nil {
		return nil, time.Time{}, err
	}
	most := 1
	if s.Missed == MissedAll {
		most = MaxMissedTicks
	}
	// Only the last ones count. So look at a short time before now, and at a longer one if it has too few.
	for window := 2 * time.Hour; ; window *= 2 {
		from := now.Add(-window)
		all := !from.After(through)
		if all {
			from = through
		}
		due = due[:0]
		for next = c.next(from); !next.IsZero() && !next.After(now); next = c.next(next) {
			due = append(due, next)
		}
		if all || len(due) >= most {
			break
		}
	}
	due = due[max(0, len(due)-most):]
	if s.Missed == MissedSkip && len(due) > 0 && now.Sub(due[0]) > OnTime {
		due = nil
	}
	return due, next, nil
}

// Tick returns the record of a tick.
func (s Schedule) Tick(at time.Time) Record {
	return Record{Trigger: s.Trigger, IdempotencyID: "schedule/" + s.ID + "/" + at.UTC().Format(time.RFC3339), Kind: Scheduled, Payload: s.Payload}
}

// Schedules keeps schedules. Every backend implements it.
type Schedules interface {
	// SetSchedule adds a schedule, or replaces the one with its id. Call it each time your program starts:
	// if the schedule is the same, no tick is lost. The first tick is the next one after you add the
	// schedule, or after you change Cron or TimeZone. If the trigger is not registered, the error is an
	// [*UnknownTriggerError].
	SetSchedule(ctx context.Context, req SetSchedule) error

	// RemoveSchedule removes a schedule. What it has recorded stays.
	RemoveSchedule(ctx context.Context, req RemoveSchedule) error

	// ListSchedules returns the schedules of a queue, ordered by id.
	ListSchedules(ctx context.Context, scope countersign.Scope) ([]ScheduleStatus, error)

	// TickSchedules records the ticks that are due, and returns how long it takes until the next one. A
	// [Worker] calls it for you. The scope can be an event store, with all its queues. With many
	// queues, triggers or schedules, next can be shorter than that.
	TickSchedules(ctx context.Context, scope countersign.Scope) (next time.Duration, err error)
}

// SetSchedule is the request of [Schedules.SetSchedule].
type SetSchedule struct {
	Scope    countersign.Scope
	Schedule Schedule
}

// Check returns the first error in the request.
func (r SetSchedule) Check() error {
	if err := r.Scope.Check(); err != nil {
		return err
	}
	return r.Schedule.Check()
}

// RemoveSchedule is the request of [Schedules.RemoveSchedule].
type RemoveSchedule struct {
	Scope countersign.Scope
	ID    string
}

// Check returns the first error in the request.
func (r RemoveSchedule) Check() error {
	if err := r.Scope.Check(); err != nil {
		return err
	}
	return countersign.CheckIdentity("schedule", r.ID)
}

// A ScheduleStatus is a schedule as it is stored.
type ScheduleStatus struct {
	Schedule
	Through time.Time // ticks up to this time were recorded, or missed
	// LastError says why the last tick could not be recorded, as after a change of the trigger's schema.
	LastError string
}

// tick looks after the schedules while a worker runs.
func (r *run) tick(ctx context.Context, schedules Schedules) {
	for ctx.Err() == nil {
		next, err := schedules.TickSchedules(ctx, r.claim.Scope)
		if err != nil {
			if ctx.Err() == nil {
				r.o.Logger.WarnContext(ctx, "worker: schedules could not be looked at", "error", err)
			}
			next = time.Second
		}
		_ = runner.Sleep(ctx, min(cmp.Or(next, longestTick), longestTick))
	}
}

package schedules

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/maintenance"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	schedulesByWake = table.NewQuery(schema.ScheduleTable, "event_store", "wake_at queue_key schedule_id", limitBytes)
	schedulesAfter  = table.NewQuery(schema.ScheduleTable, "", "queue_key schedule_id", limitBytes)
)

func limitBytes(q *driver.Query) { q.MaxBytes = occurrence.MaxPageBytes }

const sweptSchedules = 256 // in one step of the sweep

// A scheduleSweep looks at all schedules of a large scope in turn. It finds what the wake index can't show: schedules whose entries
// were written while the clock was ahead (see [cursorOf]), and those without an entry, which never tick or come from
// an old store.
type scheduleSweep struct {
	isNeeded atomic.Bool // the scope has too many schedules for a look at each

	pacer maintenance.Pacer
	last  schema.ScheduleRow // the next step goes on behind its key; zero between rounds
}

// A scopeState is what a process remembers between its ticks of one scope. Losing it costs time, and no tick.
type scopeState struct {
	scope     countersign.Scope
	view      *jobqueue.ViewCache
	schedules scheduleSweep
}

// A Cache has the state of each scope, for all handles of a process on one database. The zero value is empty.
type Cache struct{ scopes jobqueue.PerScope[scopeState] }

func (sc *Scheduler) stateOf(scope countersign.Scope) *scopeState {
	return sc.cache.scopes.Of(scope, func() *scopeState { return &scopeState{scope: scope, view: sc.views.Of(scope)} })
}

// Tick is [occurrence.Schedules.TickSchedules] for a checked request.
func (sc *Scheduler) Tick(ctx context.Context, scope countersign.Scope) (time.Duration, error) {
	state := sc.stateOf(scope)
	var schedules *table.Read[schema.ScheduleRow]
	view, err := state.view.ReadSmall(ctx, sc.handle.DB, func(known jobqueue.View) []*driver.Read {
		schedules = table.Find(jobqueue.SchedulesOf)
		schedules.Limit = jobqueue.SmallScope + 1
		if !state.schedules.isNeeded.Load() {
			for key := range known.Scopes {
				schedules.Add(schema.ScheduleRow{Queue: key})
			}
		}
		return []*driver.Read{&schedules.Read}
	})
	if err != nil {
		return 0, err
	}
	now, err := sc.handle.DB.Now(ctx)
	if err != nil {
		return 0, err
	}
	if view.IsLarge() || schedules.Found.Len() > jobqueue.SmallScope {
		state.schedules.isNeeded.Store(true)
	}
	if !state.schedules.isNeeded.Load() {
		return sc.tick(ctx, view.Scopes, schedules.Rows(), now)
	}
	nextTick, err := sc.tickIndexed(ctx, scope, view.OnlyQueue(scope), now)
	if err != nil {
		return 0, err
	}
	nextStep, err := sc.sweepSchedules(ctx, state, view.OnlyQueue(scope), now)
	return min(nextTick, nextStep), err
}

// tickIndexed takes the due schedules from the wake index. queue is the only one to look at, or 0.
func (sc *Scheduler) tickIndexed(ctx context.Context, scope countersign.Scope, queue int64, now time.Time) (time.Duration, error) {
	next := time.Hour
	last := schema.ScheduleRow{Wake: schema.TimedWake(scope.EventStore, 0)}
	for limit := 1; ; limit = min(32*limit, table.PageRows) {
		read := table.Find(schedulesByWake, last)
		read.Limit = limit
		if err := sc.handle.DB.Read(ctx, &read.Read); err != nil {
			return 0, err
		}
		due := read.Rows()
		isLast := len(due) < limit && !read.Read.Cut()
		if i := slices.IndexFunc(due, func(row schema.ScheduleRow) bool { return row.Wake.At > now.UnixMicro() }); i >= 0 {
			next = min(next, max(time.UnixMicro(due[i].Wake.At).Sub(now), time.Millisecond))
			due = due[:i]
			isLast = true
		}
		if !isLast {
			last = due[len(due)-1]
		}
		nextOfPage, err := sc.tickPage(ctx, scope, inQueue(due, queue), now)
		if err != nil {
			return 0, err
		}
		next = min(next, nextOfPage)
		if isLast {
			return next, nil
		}
	}
}

// inQueue leaves out the schedules of other queues, unless queue is 0.
func inQueue(rows []schema.ScheduleRow, queue int64) []schema.ScheduleRow {
	return slices.DeleteFunc(rows, func(row schema.ScheduleRow) bool { return queue != 0 && row.Queue != queue })
}

func (sc *Scheduler) tickPage(ctx context.Context, scope countersign.Scope, rows []schema.ScheduleRow, now time.Time) (time.Duration, error) {
	var queues []int64
	for _, row := range rows {
		queues = append(queues, row.Queue)
	}
	scopes, err := jobqueue.ScopesOf(ctx, sc.handle.DB, scope, queues)
	if err != nil {
		return 0, err
	}
	return sc.tick(ctx, scopes, rows, now)
}

// sweepSchedules carries out the steps that are due, and returns how long it takes until the next step or tick.
func (sc *Scheduler) sweepSchedules(ctx context.Context, state *scopeState, queue int64, now time.Time) (time.Duration, error) {
	s := &state.schedules
	next := time.Hour
	step := func() (isRoundOver bool, err error) {
		from := s.last
		from.Queue = max(from.Queue, queue)
		read := table.Find(schedulesAfter, from)
		read.Limit = sweptSchedules
		if err := sc.handle.DB.Read(ctx, &read.Read); err != nil {
			return false, err
		}
		rows := inQueue(read.Rows(), queue)
		nextTick, err := sc.tickPage(ctx, state.scope, rows, now)
		if err != nil {
			return false, err
		}
		next = min(next, nextTick)
		hasLeftQueue := len(rows) < read.Found.Len()
		isLastPage := len(rows) < sweptSchedules && !read.Read.Cut()
		if hasLeftQueue || isLastPage {
			s.last = schema.ScheduleRow{}
			return true, nil
		}
		s.last = rows[len(rows)-1]
		s.last.Payload = nil
		return false, nil
	}
	for {
		pause, err := s.pacer.Run(maintenance.Schedules, maintenance.Moment{Now: now, IsIdle: true}, step)
		if err != nil {
			return 0, err
		}
		if pause > 0 {
			return min(next, pause), nil
		}
	}
}

package jobs

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	schedulesOf  = schema.ScheduleTable.Query("queue_key", "")
	lockSchedule = schema.ScheduleTable.Query("queue_key schedule_id", "").Locked()
)

// SetSchedule implements [occurrence.Schedules].
func (q *Queues) SetSchedule(ctx context.Context, req occurrence.SetSchedule) error {
	if err := q.check(ctx, req.Check()); err != nil {
		return err
	}
	s := req.Schedule
	// Unlike a record, a schedule is not compared with the newest revision in its transaction.
	triggers, err := q.reloadTriggers(ctx, req.Scope.EventStore, []string{s.Trigger})
	if err != nil {
		return err
	}
	known, ok := triggers[s.Trigger]
	if !ok {
		return &occurrence.UnknownTriggerError{EventStore: req.Scope.EventStore, Trigger: s.Trigger}
	}
	if p := queuerules.Prepare(req.Scope, s.Tick(time.Unix(0, 0)), known.schema, known.revision, true); p.Err != nil {
		return p.Err
	}
	return q.change(ctx, "set schedule", func(ctx context.Context, tx driver.Tx) error {
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		queue := schema.QueueByScope.Find(schema.QueueRow{Scope: req.Scope})
		if err := tx.Read(ctx, &queue.Read); err != nil {
			return err
		}
		key, created := q.keyOf(queue, req.Scope, now)
		row := schema.ScheduleRow{Queue: key, ScheduleStatus: occurrence.ScheduleStatus{Schedule: s, Through: eventrules.Microseconds(now)}}
		before := lockSchedule.Find(row)
		if err := tx.Read(ctx, &before.Read); err != nil {
			return err
		}
		write := schema.ScheduleTable.Insert
		for old := range before.Each {
			write = schema.ScheduleTable.Put
			if old.Cron == s.Cron && old.TimeZone == s.TimeZone {
				row.Through = old.Through
			}
		}
		return tx.Write(ctx, created.Write, write(row).Write)
	})
}

// RemoveSchedule implements [occurrence.Schedules].
func (q *Queues) RemoveSchedule(ctx context.Context, req occurrence.RemoveSchedule) error {
	if err := q.check(ctx, req.Check()); err != nil {
		return err
	}
	return q.change(ctx, "remove schedule", func(ctx context.Context, tx driver.Tx) error {
		queue := schema.QueueByScope.Find(schema.QueueRow{Scope: req.Scope})
		if err := tx.Read(ctx, &queue.Read); err != nil {
			return err
		}
		gone := schema.ScheduleTable.Delete()
		for row := range queue.Each {
			gone.Add(schema.ScheduleRow{Queue: row.Key, ScheduleStatus: occurrence.ScheduleStatus{Schedule: occurrence.Schedule{ID: req.ID}}})
		}
		return tx.Write(ctx, gone.Write)
	})
}

// ListSchedules implements [occurrence.Schedules].
func (q *Queues) ListSchedules(ctx context.Context, scope countersign.Scope) ([]occurrence.ScheduleStatus, error) {
	if err := q.check(ctx, scope.Check()); err != nil {
		return nil, err
	}
	all := []occurrence.ScheduleStatus{}
	_, rows, err := q.schedules(ctx, scope)
	if err != nil {
		return nil, err
	}
	for _, row := range rows {
		all = append(all, row.ScheduleStatus)
	}
	return all, nil
}

// schedules returns the schedules of a queue, or of all queues of an event store.
func (q *Queues) schedules(ctx context.Context, scope countersign.Scope) (map[int64]countersign.Scope, []schema.ScheduleRow, error) {
	var schedules *table.Read[schema.ScheduleRow]
	known, err := q.readQueueTriggers(ctx, scope, func(known queueView) []*driver.Read {
		schedules = schedulesOf.Find()
		for key := range known.scopes {
			schedules.Add(schema.ScheduleRow{Queue: key})
		}
		return []*driver.Read{&schedules.Read}
	})
	if err != nil {
		return nil, nil, err
	}
	return known.scopes, schedules.Rows(), nil
}

// TickSchedules implements [occurrence.Schedules]. A tick is recorded before the schedule moves on. If that
// is not done, the tick is recorded again, which changes nothing.
func (q *Queues) TickSchedules(ctx context.Context, scope countersign.Scope) (time.Duration, error) {
	if err := q.check(ctx, occurrence.CheckQueueOrStore(scope)); err != nil {
		return 0, err
	}
	scopes, rows, err := q.schedules(ctx, scope)
	if err != nil {
		return 0, err
	}
	now, err := q.db.Now(ctx)
	if err != nil {
		return 0, err
	}
	next := time.Hour
	for _, row := range rows {
		through := row.Through
		if through.After(now) { // the clock was set back
			through = now
		}
		ticks, following, err := row.Ticks(through, now)
		if err != nil { // as on a machine that does not know the time zone: others may
			next = min(next, time.Minute)
			if row.LastError == "" {
				row.LastError = err.Error()
				if err := q.moveSchedule(ctx, row, row.Through); err != nil {
					return 0, err
				}
			}
			continue
		}
		if !following.IsZero() {
			next = min(next, max(following.Sub(now), time.Millisecond))
		}
		if len(ticks) > 0 {
			row.LastError = ""
			err = q.recordTicks(ctx, scopes[row.Queue], row, ticks)
		}
		if errors.Is(err, countersign.ErrRefused) {
			row.LastError = err.Error()
		} else if err != nil {
			return 0, err
		}
		if len(ticks) > 0 || err != nil {
			if err := q.moveSchedule(ctx, row, now); err != nil {
				return 0, err
			}
		}
	}
	return next, nil
}

func (q *Queues) recordTicks(ctx context.Context, scope countersign.Scope, row schema.ScheduleRow, ticks []time.Time) error {
	const most = 8 << 20 // bytes in a transaction
	for some := range slices.Chunk(ticks, most/(len(row.Payload)+most/occurrence.MaxMissedTicks)) {
		req := occurrence.RecordOccurrences{Scope: scope}
		for _, at := range some {
			req.Records = append(req.Records, row.Tick(at))
		}
		results, err := q.recordAll(ctx, req, true)
		for _, r := range results {
			err = errors.Join(err, r.Err)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// moveSchedule says up to when ticks were recorded, unless the schedule was changed meanwhile.
func (q *Queues) moveSchedule(ctx context.Context, row schema.ScheduleRow, now time.Time) error {
	return q.change(ctx, "tick", func(ctx context.Context, tx driver.Tx) error {
		current := lockSchedule.Find(row)
		if err := tx.Read(ctx, &current.Read); err != nil {
			return err
		}
		moved := schema.ScheduleTable.Put()
		for found := range current.Each {
			if found.Through.Equal(row.Through) && found.Cron == row.Cron && found.TimeZone == row.TimeZone {
				found.Through = eventrules.Microseconds(now)
				found.LastError = row.LastError
				moved.Add(found)
			}
		}
		return tx.Write(ctx, moved.Write)
	})
}

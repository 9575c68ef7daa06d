package jobs

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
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
		_, nextTick, err := s.Ticks(row.Through, row.Through)
		if err != nil {
			return err
		}
		row.Wake = scheduleWake(req.Scope.EventStore, nextTick)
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
	surveyed, ok, err := surveyOf(ctx, q).takeSchedules(ctx, q.db, scope)
	if ok || err != nil {
		return surveyed, err
	}
	queue := findQueues(scope)
	if err := q.db.Read(ctx, &queue.Read); err != nil {
		return nil, err
	}
	schedules := schedulesOf.Find()
	for row := range queue.Each {
		schedules.Add(schema.ScheduleRow{Queue: row.Key})
	}
	if err := q.db.Read(ctx, &schedules.Read); err != nil {
		return nil, err
	}
	all := []occurrence.ScheduleStatus{}
	for row := range schedules.Each {
		all = append(all, row.ScheduleStatus)
	}
	return all, nil
}

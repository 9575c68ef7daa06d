package jobs

import (
	"cmp"
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/cron"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

var (
	schedulesOf  = schema.ScheduleTable.Query("queue_key", "")
	lockSchedule = schema.ScheduleTable.Query("queue_key schedule_id", "").Locked()
)

// scheduleNotice wakes the workers of an event store, so that they look at their schedules.
func scheduleNotice(eventStore string) string { return "schedules\x1f" + eventStore }

func scheduleSubject(scope countersign.Scope, id string) string {
	return string(countersign.NewSubject(countersign.ScheduleSubject, scope.EventStore, scope.Namespace, id))
}

// A scheduleKey is the primary key of a schedule.
type scheduleKey struct {
	queue int64
	id    string
}

func keyOfSchedule(row schema.ScheduleRow) scheduleKey { return scheduleKey{row.Queue, row.ID} }

// scheduleAt returns the look-up for a schedule.
func scheduleAt(queue int64, id string) schema.ScheduleRow {
	return schema.ScheduleRow{Queue: queue, ScheduleStatus: occurrence.ScheduleStatus{Schedule: occurrence.Schedule{ID: id}}}
}

// tickAlike reports whether two schedules have the same times, however they spell them.
func tickAlike(a, b occurrence.Schedule) bool {
	if a.Cron == b.Cron && a.TimeZone == b.TimeZone {
		return true
	}
	first, errFirst := cron.Parse(a.Cron, a.TimeZone)
	second, errSecond := cron.Parse(b.Cron, b.TimeZone)
	return errFirst == nil && errSecond == nil && first.Equal(second)
}

// RemoveSchedule implements [occurrence.Schedules].
func (q *Queues) RemoveSchedule(ctx context.Context, req occurrence.RemoveSchedule) error {
	if err := q.check(ctx, req.Check()); err != nil {
		return err
	}
	return q.change(ctx, "remove schedule", func(ctx context.Context, tx driver.Tx) error {
		queue := schema.QueueByScope.Find(schema.QueueRow{Scope: cmp.Or(req.Scope, countersign.DefaultScope())})
		if err := tx.Read(ctx, &queue.Read); err != nil {
			return err
		}
		stored := lockProgress.Find()
		for row := range queue.Each {
			stored.Add(scheduleAt(row.Key, req.ID))
		}
		if err := tx.Read(ctx, &stored.Read); err != nil {
			return err
		}
		gone := schema.ScheduleTable.Delete()
		for row := range stored.Each {
			if req.Trigger == "" || req.Trigger == row.Trigger {
				gone.Add(row)
			}
		}
		return tx.Write(ctx, gone.Write)
	})
}

// ListSchedules implements [occurrence.Schedules].
func (q *Queues) ListSchedules(ctx context.Context, scope countersign.Scope) ([]occurrence.ScheduleStatus, error) {
	scope = cmp.Or(scope, countersign.DefaultScope())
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
		all = append(all, row.Status())
	}
	return all, nil
}

package schedules

import (
	"cmp"
	"context"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/cron"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/trigger"
)

var lockSchedule = table.NewQuery(schema.ScheduleTable, "queue_key schedule_id", "", table.Locked)

// A Scheduler stores the schedules of one handle, and records their ticks.
type Scheduler struct {
	handle   *txn.Handle
	cache    *Cache
	views    *jobqueue.Views
	recorder Recorder
	own      *ownSchedules // of the store handle, also in its transactions

	problems   *problems
	knownTwins *sync.Map // has the keys of the schedules whose twins this handle has reported
}

// New returns the scheduler of a handle.
func New(h *txn.Handle, cache *Cache, views *jobqueue.Views, recorder Recorder) Scheduler {
	return Scheduler{
		handle: h, cache: cache, views: views, recorder: recorder,
		own: &ownSchedules{}, problems: &problems{}, knownTwins: &sync.Map{},
	}
}

// Join makes the scheduler of a transaction share with that of its store which schedules the program has set.
func (sc *Scheduler) Join(parent *Scheduler) { sc.own = parent.own }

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

// Remove is [occurrence.Schedules.RemoveSchedule] for a checked request.
func (sc *Scheduler) Remove(ctx context.Context, req occurrence.RemoveSchedule) error {
	return jobqueue.Change(ctx, sc.handle.DB, "remove schedule", func(ctx context.Context, tx driver.Tx) error {
		scope := cmp.Or(req.Scope, countersign.DefaultScope())
		queue := table.Find(schema.QueueByScope, schema.QueueRow{Scope: scope})
		if err := tx.Read(ctx, &queue.Read); err != nil {
			return err
		}
		stored := table.Find(lockProgress)
		for row := range queue.Each {
			stored.Add(scheduleAt(row.Key, req.ID))
		}
		if err := tx.Read(ctx, &stored.Read); err != nil {
			return err
		}
		for row := range stored.Each {
			if req.Trigger == "" || req.Trigger == row.Trigger {
				return tx.Write(ctx, table.Delete(schema.ScheduleTable, row).Write, schema.DeleteScheduleLabels(scope, row.ID))
			}
		}
		return nil
	})
}

// List is [occurrence.Schedules.ListSchedules] for a checked request.
func (sc *Scheduler) List(ctx context.Context, scope countersign.Scope) ([]occurrence.ScheduleStatus, error) {
	queue := jobqueue.FindQueues(scope)
	if err := sc.handle.DB.Read(ctx, &queue.Read); err != nil {
		return nil, err
	}
	schedules := table.Find(jobqueue.SchedulesOf)
	for row := range queue.Each {
		schedules.Add(schema.ScheduleRow{Queue: row.Key})
	}
	if err := sc.handle.DB.Read(ctx, &schedules.Read); err != nil {
		return nil, err
	}
	all := []occurrence.ScheduleStatus{}
	for row := range schedules.Each {
		all = append(all, row.Status())
	}
	return all, nil
}

// A Recorder turns ticks into jobs. Package jobs implements it with the batch that records all other jobs.
type Recorder interface {
	// RegisterTriggers is that of [trigger.Store].
	RegisterTriggers(ctx context.Context, req trigger.RegisterTriggers) (trigger.Registered, error)
	// CachedTriggers returns those of the triggers that are registered. Their revisions can be outdated.
	CachedTriggers(ctx context.Context, eventStore string, ids []string) (map[string]jobqueue.CompiledTrigger, error)
	// ReloadTriggers is CachedTriggers with the newest revisions.
	ReloadTriggers(ctx context.Context, eventStore string, ids []string) (map[string]jobqueue.CompiledTrigger, error)
	// Record writes the jobs in tx, and sets the results of each recording. Its own error is the database's.
	Record(ctx context.Context, tx driver.Tx, recordings []*Recording) error
}

// A Recording is the jobs for some ticks of one schedule.
type Recording struct {
	Scope    countersign.Scope
	Cause    countersign.Subject
	Trace    string
	Label    datasubject.Label // of the schedule
	Records  []queuerules.Prepared
	Triggers map[string]jobqueue.CompiledTrigger // that the records were checked with
	IsJoined bool                                // it runs in a user's transaction

	Results     []occurrence.Recorded // one for each record, unless there is an error
	txn.Outcome                       // its error is [jobqueue.ErrTriggerChanged] if a trigger has a newer revision
}

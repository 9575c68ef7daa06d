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

// A Scheduler stores cron schedules, and enqueues a job for each time that a schedule is due. It belongs to one store
// or one transaction.
type Scheduler struct {
	handle   *txn.Handle
	cache    *Cache
	views    *jobqueue.Views
	recorder Recorder
	// own lists the schedules that were set through this store, including its transactions. It is used to detect that a
	// program gives two different schedules the same id by mistake.
	own *ownSchedules

	problems *problems
	// knownTwins has the keys of the schedules that were already reported as duplicates of another schedule: same
	// queue, job kind, times and payload, but another id.
	knownTwins *sync.Map
}

// New returns the scheduler for the store or transaction that h stands for.
func New(h *txn.Handle, cache *Cache, views *jobqueue.Views, recorder Recorder) Scheduler {
	return Scheduler{
		handle: h, cache: cache, views: views, recorder: recorder,
		own: &ownSchedules{}, problems: &problems{}, knownTwins: &sync.Map{},
	}
}

// Join makes sc, a transaction's scheduler, share the store scheduler's (parent's) record of the schedules set so far.
// With that record, both can detect that a program uses one id for two different schedules by mistake.
func (sc *Scheduler) Join(parent *Scheduler) { sc.own = parent.own }

// scheduleNotice returns the notification text that tells workers to reload their schedules. Only the workers of
// eventStore, a named set of job kinds and queues, react to it.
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

// scheduleAt returns a row with only the primary key set, for querying a schedule.
func scheduleAt(queue int64, id string) schema.ScheduleRow {
	return schema.ScheduleRow{Queue: queue, ScheduleStatus: occurrence.ScheduleStatus{Schedule: occurrence.Schedule{ID: id}}}
}

// tickAlike reports whether two schedules fire at the same times, even if their cron expressions are written
// differently.
func tickAlike(a, b occurrence.Schedule) bool {
	if a.Cron == b.Cron && a.TimeZone == b.TimeZone {
		return true
	}
	first, errFirst := cron.Parse(a.Cron, a.TimeZone)
	second, errSecond := cron.Parse(b.Cron, b.TimeZone)
	return errFirst == nil && errSecond == nil && first.Equal(second)
}

// Remove deletes a schedule, if it exists. It implements [occurrence.Schedules.RemoveSchedule] for a request that is
// already validated.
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

// List returns the schedules of the queues that scope names. It implements [occurrence.Schedules.ListSchedules] for a
// request that is already validated.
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

// A Recorder enqueues the jobs of schedules that are due. Package jobs implements it with the same batch code that
// enqueues all other jobs.
type Recorder interface {
	// RegisterTriggers stores the definitions of job kinds (triggers), so that jobs of these kinds can be enqueued.
	RegisterTriggers(ctx context.Context, req trigger.RegisterTriggers) (trigger.Registered, error)
	// CachedTriggers returns the definitions of the job kinds with the given ids, and leaves out unregistered ones. The
	// definitions can come from a cache, so they can be outdated.
	CachedTriggers(ctx context.Context, eventStore string, ids []string) (map[string]jobqueue.CompiledTrigger, error)
	// ReloadTriggers returns the newest definitions of the registered job kinds among ids, bypassing the cache.
	ReloadTriggers(ctx context.Context, eventStore string, ids []string) (map[string]jobqueue.CompiledTrigger, error)
	// Record enqueues the due jobs of several schedules in tx. Each element of recordings lists one schedule's jobs,
	// and receives their results or the reason why they were refused. Record itself returns only database errors.
	Record(ctx context.Context, tx driver.Tx, recordings []*Recording) error
}

// A Recording is a request to enqueue the jobs for one or more due times of one schedule, together with its results.
type Recording struct {
	Scope countersign.Scope
	Cause countersign.Subject
	Trace string
	// Label has the hashes of the person and tenant that the schedule is about, so that erasing their data finds the
	// jobs.
	Label   datasubject.Label
	Records []queuerules.Prepared
	// Triggers has the definitions of the job kinds that Records were validated against.
	Triggers map[string]jobqueue.CompiledTrigger
	IsJoined bool // the jobs are enqueued in a user's transaction

	Results []occurrence.Recorded // one result for each job in Records, unless there is an error
	// Outcome has the error [jobqueue.ErrTriggerChanged] if a job kind's definition has changed since the jobs were
	// validated.
	txn.Outcome
}

package limits

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A limit also counts the jobs that were running when their kind got it. The transaction that stores the limit gives them places.
//
// It first locks the kind's triggers. So a claim has either committed before, and its jobs are found, or sees the limit. That is too
// dear with very many queues: there it locks only the triggers that had leases just before, and can miss a claim of that moment.

const triggersAtOnce = 1_000

var (
	leasesWithKeys   = table.With(jobqueue.JobsInPhase, table.Show(runningColumns))
	stoppingWithKeys = table.With(jobqueue.StoppingOfTrigger, table.Show(runningColumns))
)

const runningColumns = "queue_key number trigger_id phase at epoch ended_at limit_key"

// runningKinds are the triggers whose running jobs get places.
type runningKinds struct {
	scopes   map[int64]countersign.Scope
	triggers []schema.QueueTriggerRow // ascending; some may not exist
}

// findRunning looks for the triggers of the kinds that a plan counts, in all queues.
func findRunning(ctx context.Context, db driver.Reader, eventStore string, p plan) (r runningKinds, err error) {
	if len(p.counted) == 0 {
		return r, nil
	}
	queues := jobqueue.FindQueues(countersign.Scope{EventStore: eventStore})
	if err := db.Read(ctx, &queues.Read); err != nil {
		return r, err
	}
	r.scopes = jobqueue.ScopesByKey(queues)
	for queue := range r.scopes {
		for _, kind := range p.counted {
			r.triggers = append(r.triggers, schema.QueueTriggerRow{Queue: queue, Trigger: kind}, schema.QueueTriggerRow{Queue: queue, Trigger: occurrence.GiveUpTrigger(kind)})
		}
	}
	if len(r.triggers) > triggersAtOnce {
		r.triggers, err = withRunningJobs(ctx, db, r.triggers)
	}
	slices.SortFunc(r.triggers, func(a, b schema.QueueTriggerRow) int { return a.Key().Compare(b.Key()) })
	return r, err
}

func withRunningJobs(ctx context.Context, db driver.Reader, triggers []schema.QueueTriggerRow) ([]schema.QueueTriggerRow, error) {
	now, err := db.Now(ctx)
	if err != nil {
		return nil, err
	}
	jobs, err := readRunning(ctx, db, triggers, now)
	busy := map[schema.QueueTriggerKey]schema.QueueTriggerRow{}
	for _, job := range jobs {
		busy[job.QueueTrigger()] = schema.QueueTriggerRow{Queue: job.Queue, Trigger: job.Trigger}
	}
	return slices.Collect(maps.Values(busy)), err
}

// readRunning returns the leased jobs of some triggers, and the cancelled ones that may still run.
func readRunning(ctx context.Context, db driver.Reader, triggers []schema.QueueTriggerRow, now time.Time) (jobs []schema.OccurrenceRow, _ error) {
	for some := range slices.Chunk(triggers, triggersAtOnce) {
		leased := table.Find(leasesWithKeys)
		stopping := table.Find(stoppingWithKeys)
		for _, t := range some {
			leased.Add(t.In(schema.Leased))
			stopping.Add(t.StoppingAt(now))
		}
		if err := db.Read(ctx, &leased.Read, &stopping.Read); err != nil {
			return nil, err
		}
		jobs = append(jobs, leased.Rows()...)
		jobs = append(jobs, slices.DeleteFunc(stopping.Rows(), func(job schema.OccurrenceRow) bool { return !job.IsStopping() })...)
	}
	return jobs, nil
}

// findWorkersWithJobs returns the names of the workers that hold a live lease in an event store.
func findWorkersWithJobs(ctx context.Context, db driver.Reader, eventStore string, now time.Time) (map[string]bool, error) {
	all, err := jobqueue.ReadAll(ctx, db, countersign.Scope{EventStore: eventStore})
	if err != nil {
		return nil, err
	}
	workers := map[string]bool{}
	for some := range slices.Chunk(all.Triggers, triggersAtOnce) {
		leased := table.Find(jobqueue.WorkersInPhase)
		for _, t := range some {
			leased.Add(t.In(schema.Leased))
		}
		if err := db.Read(ctx, &leased.Read); err != nil {
			return nil, err
		}
		for job := range leased.Each {
			if job.At > now.UnixMicro() {
				workers[job.Worker] = true
			}
		}
	}
	return workers, nil
}

func (r runningKinds) lock(ctx context.Context, tx driver.Tx) error {
	locked := table.Find(jobqueue.LockQueueTrigger, r.triggers...)
	locked.Eager = true // busy workers write the rows all the time
	return tx.Read(ctx, &locked.Read)
}

// givePlaces follows the write of the definitions. The jobs use up no tokens, because they have begun before.
func (r runningKinds) givePlaces(ctx context.Context, tx driver.Tx, eventStore string, now time.Time) error {
	jobs, err := readRunning(ctx, tx, r.triggers, now)
	if err != nil || len(jobs) == 0 {
		return err
	}
	triggers := make([]string, len(jobs))
	for i, job := range jobs {
		triggers[i] = job.Trigger
	}
	b := NewBook(eventStore)
	kinds := b.FindTriggers(triggers)
	if err := tx.Read(ctx, &kinds.Read); err != nil {
		return err
	}
	b.ApplyTriggers(kinds)
	if err := b.Lock(ctx, tx, false, nil); err != nil {
		return err
	}
	places := map[Key][]Place{}
	for _, job := range jobs {
		place := Place{job.Queue, job.Number, job.Epoch}
		if job.IsStopping() {
			place.Epoch--
		}
		for _, limit := range b.LimitsOf(job.Trigger) {
			k := KeyOf(limit, r.scopes[job.Queue], job.LimitKey)
			places[k] = append(places[k], place)
		}
	}
	missing, found := b.findKeys(slices.Collect(maps.Keys(places)))
	if err := tx.Read(ctx, &found.Read); err != nil {
		return err
	}
	b.addKeys(missing, found)
	for k, running := range places {
		u := b.Use(k)
		others := slices.DeleteFunc(u.places, func(p Place) bool { return slices.Contains(running, p) })
		u.places = slices.Concat(others, running)
		u.isChanged = true
	}
	return b.Write(ctx, tx, now)
}

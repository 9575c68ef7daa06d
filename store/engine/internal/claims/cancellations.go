package claims

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/claims/search"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// stoppingInEventStore is [jobqueue.StoppingOfTrigger] for all queues of an event store.
var stoppingInEventStore = table.NewQuery(schema.OccurrenceTable, "event_store", "wake_at", table.Show("queue_key number trigger_id phase at worker ended_at"))

var stoppingWithLeases = table.With(stoppingInEventStore, table.Show("queue_key number trigger_id phase at idempotency_id epoch worker ended_at"))

// cancellations implements [jobhost.Cancellations] for the worker of a claim.
type cancellations struct {
	claimer *Claimer
	claim   occurrence.ClaimOccurrences
}

// Listen implements [jobhost.Cancellations].
func (c cancellations) Listen() (woken <-chan struct{}, leave func()) {
	return c.claimer.handle.Shared.Signals.Listen(jobqueue.CancelNotice(c.claim.Scope.EventStore))
}

// Find implements [jobhost.Cancellations].
func (c cancellations) Find(ctx context.Context) ([]jobhost.Job, time.Duration, error) {
	own, pause, err := c.claimer.findCancelled(ctx, stoppingInEventStore, c.claim.Scope, func(row schema.OccurrenceRow) bool {
		return row.Worker == c.claim.Worker && search.WantsKind(c.claim, row.Trigger)
	})
	var found []jobhost.Job
	for _, job := range own {
		found = append(found, jobhost.Job{Scope: job.scope, Number: job.Number})
	}
	return found, pause, err
}

// WatchCancellations is [registry.Workers].WatchCancellations.
func (cl *Claimer) WatchCancellations(ctx context.Context, eventStore string, found func([]registry.CancelledJob)) {
	claim := occurrence.ClaimOccurrences{Scope: countersign.Scope{EventStore: eventStore}}
	source := &allCancellations{cancellations: cancellations{claimer: cl, claim: claim}}
	started := make(chan struct{})
	close(started)
	watch := jobhost.Watcher{
		Source:          source,
		Started:         started,
		HasHandlerOfAge: func(time.Duration) bool { return true }, // a worker can have claimed through another server
		Stop:            func([]jobhost.Job) { found(source.last) },
	}.Listen(ctx)
	watch()
}

// allCancellations implements [jobhost.Cancellations] for all workers of an event store. One goroutine uses it.
type allCancellations struct {
	cancellations
	last []registry.CancelledJob // what Find has found, because a [jobhost.Job] names no worker
}

// Find implements [jobhost.Cancellations].
func (c *allCancellations) Find(ctx context.Context) ([]jobhost.Job, time.Duration, error) {
	stopping, pause, err := c.claimer.findCancelled(ctx, stoppingWithLeases, c.claim.Scope, func(schema.OccurrenceRow) bool { return true })
	c.last = nil
	for _, job := range stopping {
		c.last = append(c.last, registry.CancelledJob{
			Scope:  job.scope,
			Worker: job.Worker,
			Number: job.Number,
			ID:     occurrence.ID(job.scope, job.Trigger, job.IdempotencyID),
			Epoch:  job.Epoch - 1, // the cancellation has raised it
		})
	}
	return nil, pause, err
}

// A stoppingJob was cancelled while it ran, and was not given back.
type stoppingJob struct {
	schema.OccurrenceRow
	scope countersign.Scope
}

// findCancelled returns the wanted jobs of a scope, and how long to wait before looking again. If it panics, it finds
// nothing, and the next claim panics instead.
func (cl *Claimer) findCancelled(ctx context.Context, q *table.Query[schema.OccurrenceRow], scope countersign.Scope, isWanted func(schema.OccurrenceRow) bool) ([]stoppingJob, time.Duration, error) {
	defer cl.panics.Catch()
	ctx = runner.Urgent(ctx) // the handlers to be stopped may use all connections
	pause, err := cl.handle.DB.Watch(ctx, cl.handle.Shared.Heard)
	if err != nil {
		return nil, 0, err
	}
	now, err := cl.handle.DB.Now(ctx)
	if err != nil {
		return nil, 0, err
	}
	stopping := table.Find(q, schema.OccurrenceRow{Wake: schema.StoppingWake(scope.EventStore, now.UnixMicro())})
	if err := cl.handle.DB.Read(ctx, &stopping.Read); err != nil {
		return nil, 0, err
	}
	wanted := slices.DeleteFunc(stopping.Rows(), func(row schema.OccurrenceRow) bool { return !row.IsStopping() || !isWanted(row) })
	var queues []int64
	for _, row := range wanted {
		queues = append(queues, row.Queue)
	}
	scopes, err := jobqueue.ScopesOf(ctx, cl.handle.DB, scope, queues)
	if err != nil {
		return nil, 0, err
	}
	var found []stoppingJob
	for _, row := range wanted {
		if queue, ok := scopes[row.Queue]; ok {
			found = append(found, stoppingJob{row, queue})
		}
	}
	return found, pause, nil
}

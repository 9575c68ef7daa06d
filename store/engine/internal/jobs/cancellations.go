package jobs

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A job that is cancelled while it runs holds its order key and its place among the leases. Until
// its worker gives them back, its column at is the end of the lease, and so later than ended_at.
// The due index finds such rows without reading other cancelled ones, and older releases see an
// ordinary cancelled job.
var heldPlaces = schema.OccurrenceTable.Query("queue_key trigger_id phase", "at").Show("queue_key number trigger_id phase at order_key worker ended_at acts")

// addHeld counts a cancelled job whose handler may still run. counted says that the trigger's
// leases were just counted. Otherwise their upper bound includes this one.
func (l *claimTrigger) addHeld(row schema.OccurrenceRow, counted bool) {
	if counted {
		l.Leases++
		l.rule.Live++
	}
	l.rule.LiveKeys[row.OrderKey] = true
	if row.DecodeActs().KeyErased { // it can be any of them
		for _, c := range l.rule.Candidates {
			l.rule.LiveKeys[c.OrderKey] = true
		}
	}
}

// cancelNotice wakes the workers of an event store when a running job was cancelled.
func cancelNotice(eventStore string) string { return "cancel\x1f" + eventStore }

// cancellations implements [jobhost.Cancellations] for the worker of a claim.
type cancellations struct {
	queues *Queues
	claim  occurrence.ClaimOccurrences
}

// Listen implements [jobhost.Cancellations].
func (c cancellations) Listen() (woken <-chan struct{}, leave func()) {
	return c.queues.shared.Signals.Listen(cancelNotice(c.claim.Scope.EventStore))
}

// Find implements [jobhost.Cancellations].
func (c cancellations) Find(ctx context.Context) ([]jobhost.Job, time.Duration, error) {
	q := c.queues
	ctx = runner.Urgent(ctx) // the handlers to be stopped may use all connections
	pause, err := q.db.Watch(ctx, q.shared.Heard)
	if err != nil {
		return nil, 0, err
	}
	now, err := q.db.Now(ctx)
	if err != nil {
		return nil, 0, err
	}
	var held *table.Read[schema.OccurrenceRow]
	known, err := q.readQueueTriggers(ctx, c.claim.Scope, func(known queueView) []*driver.Read {
		held = heldPlaces.Find()
		for _, queueTrigger := range known.queueTriggers {
			if len(c.claim.Triggers) == 0 || slices.Contains(c.claim.Triggers, queueTrigger.Trigger) {
				held.Add(queueTrigger.HeldAt(now))
			}
		}
		return []*driver.Read{&held.Read}
	})
	if err != nil {
		return nil, 0, err
	}
	var found []jobhost.Job
	for row := range held.Each {
		if row.Worker == c.claim.Worker {
			found = append(found, jobhost.Job{Scope: known.scopes[row.Queue], Number: row.Number})
		}
	}
	return found, pause, nil
}

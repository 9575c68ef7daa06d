package counts

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/inspector/deadlocks"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// mostSuspects is with how many parents a count begins its search. It takes the oldest, and deadlocked ones soon are the oldest.
const mostSuspects = 2_000

// suspectsOf returns the counted flows that await children while another flow waits for their order key. Each cycle has such a flow.
func suspectsOf(tallies []*tally) (suspects []schema.OccurrenceRow) {
	for _, t := range tallies {
		for _, parent := range t.orderedParents {
			if t.orders[parent.orderKey].HasWaiter || t.hasMoreReady {
				suspects = append(suspects, schema.OccurrenceRowAt(t.Queue, parent.number))
			}
		}
	}
	slices.SortFunc(suspects, jobqueue.CompareRecording)
	return suspects[:min(len(suspects), mostSuspects)]
}

// countDeadlocks gives each trigger its deadlocked flows. tallies has whole queues, and their order keys.
func countDeadlocks(ctx context.Context, db driver.Reader, scopes map[int64]countersign.Scope, tallies []*tally, now time.Time) error {
	found, err := deadlocks.Find(ctx, db, scopes, suspectsOf(tallies), now)
	if len(found) == 0 {
		return err
	}
	byKey := talliesByKey(tallies)
	for _, flow := range found {
		if t := byKey[flow.Row.QueueTrigger()]; t != nil { // otherwise the trigger is newer than the count
			t.deadlocked = append(t.deadlocked, flow.Row.IdempotencyID)
		}
	}
	return nil
}

// FindDeadlocks returns the deadlocked flows that a status would count.
// It counts only the kinds that have a ready flow. In the others, nothing waits for an order key.
func FindDeadlocks(ctx context.Context, db driver.Reader, scopes map[int64]countersign.Scope, triggers []schema.QueueTriggerRow) ([]deadlocks.Flow, error) {
	ready := table.Find(jobqueue.JobsInPhase)
	ready.Limit = 1
	for _, t := range triggers {
		ready.Add(t.In(schema.Ready))
	}
	if err := db.Read(ctx, &ready.Read); err != nil || ready.Found.Len() == 0 {
		return nil, err
	}
	var tallies []*tally
	for row := range ready.Each {
		tallies = append(tallies, &tally{QueueTriggerRow: schema.QueueTriggerRow{Queue: row.Queue, Trigger: row.Trigger}})
	}
	now, err := db.Now(ctx)
	if err != nil {
		return nil, err
	}
	if err := countJobs(ctx, db, tallies, countedPhases{explained: jobqueue.Unfinished}, now, false); err != nil {
		return nil, err
	}
	if err := countMoreDelayed(ctx, db, tallies, now); err != nil {
		return nil, err
	}
	return deadlocks.Find(ctx, db, scopes, suspectsOf(tallies), now)
}

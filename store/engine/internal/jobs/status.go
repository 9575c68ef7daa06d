package jobs

import (
	"context"
	"math"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var dueIndexPhases = dueIndex.Show("phase")

// ListQueues implements [occurrence.Operations].
func (q *Queues) ListQueues(ctx context.Context) ([]countersign.Scope, error) {
	if err := q.check(ctx, nil); err != nil {
		return nil, err
	}
	all := []countersign.Scope{}
	err := table.Each(ctx, q.db, schema.QueueTable, func(row schema.QueueRow) { all = append(all, row.Scope) })
	return all, err
}

// ReadQueue implements [occurrence.Operations].
func (q *Queues) ReadQueue(ctx context.Context, scope countersign.Scope) ([]occurrence.TriggerStatus, error) {
	if err := q.check(ctx, scope.Check()); err != nil {
		return nil, err
	}
	known, err := q.readQueueTriggers(ctx, scope, nil)
	if err != nil {
		return nil, err
	}
	all := []occurrence.TriggerStatus{}
	for _, queueTrigger := range known.queueTriggers {
		status := occurrence.TriggerStatus{Trigger: queueTrigger.Trigger, Settings: queuerules.WithDefaults(queueTrigger.Settings), Counts: map[occurrence.State]int{}}
		var reads []*driver.Read
		var states []occurrence.State
		for state, phases := range phasesOf {
			read := dueIndexPhases.Find()
			read.Limit = occurrence.MaxCount
			for _, p := range phases {
				read.Add(schema.OccurrenceRow{Queue: queueTrigger.Queue, Item: schema.ItemOf(queueTrigger.Trigger), Phase: p})
			}
			reads = append(reads, &read.Read)
			states = append(states, state)
		}
		if err := q.db.Read(ctx, reads...); err != nil {
			return nil, err
		}
		for i, read := range reads {
			if n := read.Found.Len(); n > 0 {
				status.Counts[states[i]] = min(n, occurrence.MaxCount)
			}
		}
		if status.Counts[occurrence.Waiting] > 0 {
			now, err := q.db.Now(ctx)
			if err == nil {
				status.WaitingSince, err = q.waitingSince(ctx, queueTrigger, now)
			}
			if err != nil {
				return nil, err
			}
		}
		if len(status.Counts) > 0 || status.Settings != queuerules.WithDefaults(occurrence.Settings{}) {
			all = append(all, status)
		}
	}
	return all, nil
}

// mostPriorities is how many priorities of a trigger are looked at for [occurrence.TriggerStatus].WaitingSince.
const mostPriorities = 10

// waitingSince returns since when the first waiting occurrence of a trigger is due.
func (q *Queues) waitingSince(ctx context.Context, queueTrigger schema.QueueTriggerRow, now time.Time) (since time.Time, err error) {
	after := schema.OccurrenceRow{Queue: queueTrigger.Queue, Item: schema.ItemOf(queueTrigger.Trigger), Phase: schema.Delayed, At: math.MinInt64}
	for range mostPriorities + 1 {
		first := dueIndexPage.Find(after)
		first.Limit = 1
		if err := q.db.Read(ctx, &first.Read); err != nil {
			return since, err
		}
		for row := range first.Each {
			if !row.DueAt.After(now) && (since.IsZero() || row.DueAt.Before(since)) {
				since = row.DueAt
			}
			after.At = row.At
			after.Number = math.MaxInt64 // the next priority
		}
		switch {
		case after.Phase == schema.Delayed:
			after.Phase = schema.Ready
			after.At = math.MinInt64
			after.Number = 0
		case first.Found.Len() == 0:
			return since, nil
		}
	}
	return since, nil
}

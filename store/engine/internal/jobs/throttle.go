package jobs

import (
	"context"

	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/flows"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var throttledJob = table.With(schema.OccurrenceAt, table.Show("queue_key number trigger_id phase at idempotency_id epoch worker limit_key"))

// PauseLimit is the first half of a release that throttles a limit. A flow makes the second half itself.
func PauseLimit(ctx context.Context, q *Queues, req occurrence.ReleaseOccurrence) error {
	if err := q.check(ctx, req.Check()); err != nil {
		return err
	}
	req.Scope = queueOf(req.Scope)
	return q.throttle(ctx, req)
}

// throttle pauses the limit that a release names. It comes before the release, so that no other job takes the place in between. If the
// lease does not hold, it pauses nothing, and the release says why.
func (q *Queues) throttle(ctx context.Context, req occurrence.ReleaseOccurrence) error {
	return q.change(ctx, "release", func(ctx context.Context, tx driver.Tx) error {
		job, exists, err := readThrottled(ctx, tx, req)
		if err != nil || !exists {
			return err
		}
		item := job.ToItem(req.Scope)
		_, lost := queuerules.DecideRenew(item, occurrence.RenewLease{Lease: req.Lease}, item.LeaseUntil)
		isForged := req.Lease.WithoutFlows.IsSet() && flows.IsFlow(item)
		if lost != nil || isForged { //nolint:nilerr // the release returns it
			return nil
		}
		return limits.Pause(ctx, tx, job, req.Scope, req.Throttles, req.Delay, req.WithinQueue.IsSet())
	})
}

func readThrottled(ctx context.Context, tx driver.Reader, req occurrence.ReleaseOccurrence) (job schema.OccurrenceRow, exists bool, err error) {
	queue := table.Find(schema.QueueByScope, schema.QueueRow{Scope: req.Scope})
	if err := tx.Read(ctx, &queue.Read); err != nil || queue.Found.Len() == 0 {
		return job, false, err
	}
	id := table.Find(jobqueue.NumberByID, schema.IDRow{Queue: queue.Row(0).Key, ID: schema.IDOf(req.Lease.ID)})
	if err := tx.Read(ctx, &id.Read); err != nil || id.Found.Len() == 0 {
		return job, false, err
	}
	found := table.Find(throttledJob, schema.OccurrenceRowAt(id.Row(0).Queue, id.Row(0).Number))
	if err := tx.Read(ctx, &found.Read); err != nil || found.Found.Len() == 0 {
		return job, false, err
	}
	return found.Row(0), true, nil
}

package workers

import (
	"cmp"
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var leaseAt = table.With(schema.OccurrenceAt, table.Show("queue_key number trigger_id phase at idempotency_id epoch worker"))

// FindLeases implements [registry.Workers]. No index has the workers, so it reads the names in all leases of the scope.
func (w *workers) FindLeases(ctx context.Context, scope countersign.Scope, worker string) ([]jobhost.Lease, error) {
	scope = cmp.Or(scope, countersign.DefaultScope())
	if err := txn.CheckCall(ctx, false, occurrence.ExpireWorker{Scope: scope, Worker: worker}.Check()); err != nil {
		return nil, err
	}
	known, err := jobqueue.ReadAll(ctx, w.handle.DB, scope)
	if err != nil || len(known.Triggers) == 0 {
		return nil, err
	}
	leased := table.Find(jobqueue.WorkersInPhase)
	for _, queueTrigger := range known.Triggers {
		leased.Add(queueTrigger.In(schema.Leased))
	}
	if err := w.handle.DB.Read(ctx, &leased.Read); err != nil {
		return nil, err
	}
	own := table.Find(leaseAt)
	for row := range leased.Each {
		if row.Worker == worker {
			own.Add(row)
		}
	}
	if own.LookUps.Len() == 0 {
		return nil, nil
	}
	if err := w.handle.DB.Read(ctx, &own.Read); err != nil {
		return nil, err
	}
	var leases []jobhost.Lease
	for row := range own.Each {
		if row.Phase != schema.Leased || row.Worker != worker { // since the first read
			continue
		}
		queue := known.Scopes[row.Queue]
		id := occurrence.ID(queue, row.Trigger, row.IdempotencyID)
		leases = append(leases, jobhost.Lease{Scope: queue, ID: id, Epoch: row.Epoch, Worker: worker, Number: row.Number})
	}
	return leases, nil
}

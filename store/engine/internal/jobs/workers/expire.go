package workers

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Expire ends a worker's leases, and returns how many. The caller has checked the request.
func Expire(ctx context.Context, h *txn.Handle, req occurrence.ExpireWorker) (count int, err error) {
	known, err := jobqueue.ReadAll(ctx, h.DB, req.Scope)
	if err != nil {
		return 0, err
	}
	err = jobqueue.Change(ctx, h.DB, "expire worker", func(ctx context.Context, tx driver.Tx) error {
		own, err := lockJobsOfWorkers(ctx, tx, known, func(row schema.OccurrenceRow) bool { return row.Worker == req.Worker })
		if err != nil {
			return err
		}
		e, err := beginExpiry(ctx, tx)
		if err != nil {
			return err
		}
		count = 0
		for _, row := range own {
			count += e.add(row, known.Scopes[row.Queue])
		}
		return e.write(ctx, tx)
	})
	if err != nil {
		return 0, err
	}
	h.Changed(jobqueue.Notice(req.Scope.EventStore))
	return count, nil
}

// lockJobsOfWorkers locks those of the leased jobs, and of the cancelled ones that hold a place, for which isOwn is true. isOwn can use
// the columns queue_key and worker.
func lockJobsOfWorkers(ctx context.Context, tx driver.Tx, known jobqueue.View, isOwn func(schema.OccurrenceRow) bool) ([]schema.OccurrenceRow, error) {
	now, err := tx.Now(ctx)
	if err != nil {
		return nil, err
	}
	leased := table.Find(jobqueue.WorkersInPhase)
	stopping := table.Find(jobqueue.StoppingOfTrigger)
	for _, queueTrigger := range known.Triggers {
		leased.Add(queueTrigger.In(schema.Leased))
		stopping.Add(queueTrigger.StoppingAt(now))
	}
	if err := tx.Read(ctx, &leased.Read, &stopping.Read); err != nil {
		return nil, err
	}
	own := table.Find(jobqueue.LockWholeJob)
	for _, row := range slices.Concat(leased.Rows(), stopping.Rows()) {
		if isOwn(row) {
			own.Add(row)
		}
	}
	if own.LookUps.Len() == 0 {
		return nil, nil
	}
	if err := tx.Read(ctx, &own.Read); err != nil {
		return nil, err
	}
	// Another worker can have claimed a job before it was locked.
	return slices.DeleteFunc(own.Rows(), func(row schema.OccurrenceRow) bool { return !isOwn(row) }), nil
}

// An expiry ends what workers hold of locked jobs.
type expiry struct {
	now         time.Time
	moved       []schema.OccurrenceRow
	eventStores map[string]bool // of the moved jobs
}

// beginExpiry follows the locks, which may have taken long.
func beginExpiry(ctx context.Context, tx driver.Tx) (*expiry, error) {
	now, err := tx.Now(ctx)
	return &expiry{now: eventrules.Microseconds(now), eventStores: map[string]bool{}}, err
}

// add returns 1 if it has ended a lease, and otherwise 0.
func (e *expiry) add(row schema.OccurrenceRow, queue countersign.Scope) (leases int) {
	item, changed := expireLease(row.ToItem(queue), row.Worker, e.now)
	if !changed {
		return 0
	}
	e.moved = append(e.moved, schema.NewOccurrenceRow(row.Queue, item, e.now))
	e.eventStores[queue.EventStore] = true
	if item.State != occurrence.InProgress {
		return 0
	}
	return 1
}

func (e *expiry) write(ctx context.Context, tx driver.Tx) error {
	for eventStore := range e.eventStores {
		tx.Notify(jobqueue.Notice(eventStore))
	}
	return tx.Write(ctx, table.Update(schema.OccurrenceTable, jobqueue.MoveOccurrence, e.moved...).Write)
}

package jobs

import (
	"context"
	"slices"

	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var dueIndexWorkers = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "", table.Show("queue_key number at worker"))

// ExpireWorker implements [occurrence.Operations].
func (q *Queues) ExpireWorker(ctx context.Context, req occurrence.ExpireWorker) (count int, err error) {
	req.Scope = queueOf(req.Scope)
	if err := q.check(ctx, req.Check()); err != nil {
		return 0, err
	}
	known, err := jobqueue.ReadAll(ctx, q.db, req.Scope)
	if err != nil {
		return 0, err
	}
	err = q.change(ctx, "expire worker", func(ctx context.Context, tx driver.Tx) error {
		count = 0
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		held := table.Find(jobqueue.HeldOfTrigger)
		all := table.Find(dueIndexWorkers)
		own := table.Find(lockNumber)
		for _, queueTrigger := range known.Triggers {
			all.Add(schema.OccurrenceRow{Queue: queueTrigger.Queue, Item: schema.ItemOf(queueTrigger.Trigger), Phase: schema.Leased})
			held.Add(queueTrigger.HeldAt(now))
		}
		if err := tx.Read(ctx, &all.Read, &held.Read); err != nil {
			return err
		}
		for _, row := range slices.Concat(all.Rows(), held.Rows()) {
			if row.Worker == req.Worker {
				own.Add(row)
			}
		}
		if err := tx.Read(ctx, &own.Read); err != nil {
			return err
		}
		now, err = tx.Now(ctx) // the locks may have taken long
		if err != nil {
			return err
		}
		now = eventrules.Microseconds(now)
		moved := table.Update(schema.OccurrenceTable, jobqueue.MoveOccurrence)
		for row := range own.Each {
			item, changed := expireLease(row.ToItem(known.Scopes[row.Queue]), req.Worker, now)
			if !changed {
				continue
			}
			moved.Add(schema.NewOccurrenceRow(row.Queue, item, now))
			if item.State == occurrence.InProgress {
				count++
			}
		}
		tx.Notify(jobqueue.Notice(req.Scope.EventStore))
		return tx.Write(ctx, moved.Write)
	})
	if err != nil {
		return 0, err
	}
	q.changed(jobqueue.Notice(req.Scope.EventStore))
	return count, nil
}

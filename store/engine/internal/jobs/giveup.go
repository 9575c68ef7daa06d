package jobs

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// giveUp records the compensation of each quarantined job whose kind gives up. That includes a job that an operator has
// tried to cancel. Call it after the batch has written.
func (b *queueBatch) giveUp(ctx context.Context, tx driver.Tx, now time.Time) error {
	var failed []jobqueue.FailedJob
	for _, r := range b.requests {
		queue := b.queues[r.scope]
		i := queue.items[r.id]
		if i == nil || !queue.needsGivingUp(i) {
			continue
		}
		i.GivenUpAt = now
		failed = append(failed, jobqueue.FailedJob{Queue: queue.key, Item: i.Item})
	}
	return jobqueue.GiveUp(ctx, tx, failed, now)
}

// closeGivenUp cancels the given-up jobs whose compensations have completed with ClosesGivenUp. These jobs have passed
// their order keys on already, and take no slot. Call it after the batch has written.
func (b *queueBatch) closeGivenUp(ctx context.Context, tx driver.Tx, now time.Time) error {
	if !slices.ContainsFunc(b.requests, func(r *queueRequest) bool { return r.closesGivenUp }) {
		return nil
	}
	ids := table.Find(jobqueue.NumberByID)
	scopes := map[int64]countersign.Scope{}
	for _, r := range b.requests {
		if !r.closesGivenUp || !r.HasWrites || r.Err != nil {
			continue
		}
		queue := b.queues[r.scope]
		compensation := queue.items[r.id]
		kind := jobqueue.CompensatedKey(schema.QueueTriggerKey{Trigger: compensation.Trigger}).Trigger
		scopes[queue.key] = r.scope
		ids.Add(schema.IDRow{Queue: queue.key, ID: schema.IDOf(occurrence.ID(r.scope, kind, compensation.IdempotencyID))})
	}
	if err := tx.Read(ctx, &ids.Read); err != nil {
		return err
	}
	givenUp := table.Find(jobqueue.LockOccurrence)
	for row := range ids.Each {
		givenUp.Add(schema.OccurrenceRowAt(row.Queue, row.Number))
	}
	if err := tx.Read(ctx, &givenUp.Read); err != nil {
		return err
	}
	closed := table.Update(schema.OccurrenceTable, jobqueue.MoveOccurrence)
	for row := range givenUp.Each {
		if d := queuerules.DecideClose(row.ToItem(scopes[row.Queue]), now); d.Writes {
			closed.Add(schema.NewOccurrenceRow(row.Queue, d.Item, now))
		}
	}
	return tx.Write(ctx, closed.Write)
}

// needsGivingUp reports whether a job still needs its compensation recorded. It is false if the batch has not read the
// row of the job's kind.
func (queue *openQueue) needsGivingUp(i *openItem) bool {
	t := queue.kindRows[i.Trigger]
	return t != nil && jobqueue.NeedsGivingUp(i.Item, t.QueueTriggerRow)
}

// readCompensations sets isCompensating on each job to cancel whose compensation has not ended, and so still needs it.
func (b *queueBatch) readCompensations(ctx context.Context, tx driver.Tx) error {
	if !slices.ContainsFunc(b.requests, func(r *queueRequest) bool { return r.op == "cancel" }) {
		return nil
	}
	ids := table.Find(jobqueue.NumberByID)
	givenUp := map[[32]byte]*openItem{} // by the id of the job that compensates
	for _, r := range b.requests {
		queue := b.queues[r.scope]
		if i := queue.items[r.id]; i != nil && r.op == "cancel" && !i.GivenUpAt.IsZero() {
			id := schema.IDOf(i.GiveUpID())
			givenUp[id] = i
			ids.Add(schema.IDRow{Queue: queue.key, ID: id})
		}
	}
	if len(givenUp) == 0 {
		return nil
	}
	if err := tx.Read(ctx, &ids.Read); err != nil {
		return err
	}
	phases := table.Find(phaseAt)
	byNumber := map[jobqueue.JobKey]*openItem{}
	for row := range ids.Each {
		byNumber[jobqueue.JobKey{Queue: row.Queue, Number: row.Number}] = givenUp[row.ID]
		phases.Add(schema.OccurrenceRowAt(row.Queue, row.Number))
	}
	if err := tx.Read(ctx, &phases.Read); err != nil {
		return err
	}
	for row := range phases.Each {
		byNumber[jobqueue.KeyOf(row)].isCompensating = row.Phase < schema.Completed || row.Phase == schema.Quarantined
	}
	return nil
}

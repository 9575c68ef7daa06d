package jobs

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// erasedReasons replace those of a receipt, because a refusal must have one.
var erasedReasons = []string{"erased"}

// EraseOccurrence implements [occurrence.Eraser].
func (q *Queues) EraseOccurrence(ctx context.Context, req occurrence.EraseOccurrence) (occurrence.Settled, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return occurrence.Settled{}, err
	}
	var result occurrence.Settled
	err := q.change(ctx, "erase", func(ctx context.Context, tx driver.Tx) (err error) {
		result, err = eraseJob(ctx, tx, req)
		return err
	})
	if err != nil {
		return occurrence.Settled{}, err
	}
	q.changed(jobqueue.CancelNotice(req.Scope.EventStore))
	q.changed(jobqueue.Notice(req.Scope.EventStore))
	result.Settlement = q.settlement
	return result, nil
}

// eraseJob erases a job, and the one that compensates for it.
func eraseJob(ctx context.Context, tx driver.Tx, req occurrence.EraseOccurrence) (occurrence.Settled, error) {
	id, before, err := lockJob(ctx, tx, req.Scope, req.ID)
	if err != nil {
		return occurrence.Settled{}, err
	}
	receipts, err := eraseJobReceipts(ctx, tx, req.Scope, req.ID)
	if err != nil {
		return occurrence.Settled{}, err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return occurrence.Settled{}, err
	}
	row := erasedJob(before, req, eventrules.Microseconds(now))
	item := row.ToItem(req.Scope)
	result := occurrence.Settled{State: item.State, Already: id.Sum == [32]byte{} && receipts.Len() == 0 && before.UniqueKey == ""}
	if !before.GivenUpAt.IsZero() {
		giveUpJob := req
		giveUpJob.ID = item.GiveUpID()
		erased, err := eraseJob(ctx, tx, giveUpJob)
		if err != nil {
			return occurrence.Settled{}, err
		}
		result.Already = result.Already && erased.Already
	}
	if result.Already {
		return result, nil
	}
	if err := passOnUniqueKey(ctx, tx, before); err != nil {
		return occurrence.Settled{}, err
	}
	id.Sum = [32]byte{} // a short payload could be guessed from its hash
	tx.Notify(jobqueue.CancelNotice(req.Scope.EventStore))
	tx.Notify(jobqueue.Notice(req.Scope.EventStore))
	act := acts.Record(now, req.Operator, req.Reason, "erase", countersign.NewSubject(countersign.JobSubject, req.ID))
	err = tx.Write(ctx, table.Put(schema.OccurrenceTable, row).Write, table.Put(schema.IDTable, id).Write, receipts, act)
	if err != nil || !before.EndedAt.IsZero() {
		return result, err
	}
	return result, jobqueue.UnblockSuccessors(ctx, tx, req.Scope.EventStore, []schema.OccurrenceRow{before})
}

var latestKeys = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "", table.Reversed, table.Show("queue_key number unique_key"))

// passOnUniqueKey lets the key of a job that is being erased lead to an earlier job that has it, so that a search still finds that.
// The key stays free, because such a job has begun or ended. If there is none among the trigger's latest jobs, the key is deleted.
func passOnUniqueKey(ctx context.Context, tx driver.Tx, job schema.OccurrenceRow) error {
	if job.UniqueKey == "" {
		return nil
	}
	key := schema.UniqueKeyRow{Queue: job.Queue, Trigger: job.Trigger, Key: job.UniqueKey}
	known := table.Find(lockUniqueKey, key)
	if err := tx.Read(ctx, &known.Read); err != nil || known.Found.Len() == 0 || known.Row(0).Number != job.Number {
		return err
	}
	others := table.Find(latestKeys)
	others.Limit = table.PageRows
	for phase := schema.Ready; phase <= schema.Cancelled; phase++ {
		others.Add(schema.OccurrenceRow{Queue: job.Queue, Item: schema.ItemOf(job.Trigger), Phase: phase})
	}
	if err := tx.Read(ctx, &others.Read); err != nil {
		return err
	}
	for other := range others.Each {
		if other.UniqueKey == key.Key && other.Number < job.Number {
			key.Number = max(key.Number, other.Number)
		}
	}
	if key.Number == 0 {
		return tx.Write(ctx, table.Delete(schema.UniqueKeyTable, key).Write)
	}
	return tx.Write(ctx, table.Put(schema.UniqueKeyTable, key).Write)
}

// lockJob locks an occurrence, and returns both of its rows.
func lockJob(ctx context.Context, tx driver.Tx, scope countersign.Scope, id string) (schema.IDRow, schema.OccurrenceRow, error) {
	queue := table.Find(schema.QueueByScope, schema.QueueRow{Scope: scope})
	if err := tx.Read(ctx, &queue.Read); err != nil {
		return schema.IDRow{}, schema.OccurrenceRow{}, err
	}
	ids := table.Find(jobqueue.NumberByID)
	for row := range queue.Each {
		ids.Add(schema.IDRow{Queue: row.Key, ID: schema.IDOf(id)})
	}
	if err := tx.Read(ctx, &ids.Read); err != nil {
		return schema.IDRow{}, schema.OccurrenceRow{}, err
	}
	job := table.Find(lockNumber)
	for row := range ids.Each {
		job.Add(schema.OccurrenceRowAt(row.Queue, row.Number))
	}
	if err := tx.Read(ctx, &job.Read, &ids.Read); err != nil { // the id again, as it is under the lock
		return schema.IDRow{}, schema.OccurrenceRow{}, err
	}
	if job.Found.Len() == 0 || ids.Found.Len() == 0 {
		return schema.IDRow{}, schema.OccurrenceRow{}, &occurrence.UnknownOccurrenceError{ID: id}
	}
	return ids.Row(0), job.Row(0), nil
}

// eraseJobReceipts returns the write that empties the receipts of an occurrence. They stay, so that
// a handler that still runs can't repeat an effect. It deletes the records of its calls at once.
func eraseJobReceipts(ctx context.Context, tx driver.Tx, scope countersign.Scope, id string) (driver.Write, error) {
	found, err := readJobReceipts(ctx, tx, scope, id)
	if err != nil {
		return driver.Write{}, err
	}
	if err := deleteCalls(ctx, tx, found); err != nil {
		return driver.Write{}, err
	}
	emptied := table.Put(schema.EffectReceiptTable)
	for _, r := range found {
		hasReasons := len(r.Reasons) > 0 && !slices.Equal(r.Reasons, erasedReasons)
		if hasReasons {
			r.Reasons = erasedReasons
		}
		if hasReasons || len(r.Response) > 0 {
			r.Response = nil
			emptied.Add(r)
		}
	}
	return emptied.Write, nil
}

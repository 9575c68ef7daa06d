package joberase

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// erasedReasons replace those of a receipt, because a refusal must have one.
var erasedReasons = []string{"erased"}

// Erase erases a job, or a flow with its descendants and their clean-ups. The caller has checked the request.
func Erase(ctx context.Context, h *txn.Handle, req occurrence.EraseOccurrence) (occurrence.Settled, error) {
	return erase(ctx, h, request{EraseOccurrence: req, isAudited: true})
}

// EraseUnaudited is [Erase] for a caller that writes the audit log itself, so that no entry names the job. It
// leaves the clean-ups of flows, which have their own labels, because the erasure of a data subject waits for them.
func EraseUnaudited(ctx context.Context, h *txn.Handle, req occurrence.EraseOccurrence) (occurrence.Settled, error) {
	return erase(ctx, h, request{EraseOccurrence: req, sparesCleanUps: true})
}

type request struct {
	occurrence.EraseOccurrence
	isAudited      bool
	sparesCleanUps bool
}

func erase(ctx context.Context, h *txn.Handle, req request) (occurrence.Settled, error) {
	var result occurrence.Settled
	var job jobqueue.StoredJob
	err := jobqueue.Change(ctx, h.DB, "erase", func(ctx context.Context, tx driver.Tx) (err error) {
		job, err = lockJob(ctx, tx, req.Scope, req.ID)
		if err != nil || jobstep.IsFlow(job.Row.Trigger) {
			return err
		}
		result, err = eraseJob(ctx, tx, req, job)
		return err
	})
	if err == nil && jobstep.IsFlow(job.Row.Trigger) {
		result, err = eraseFlow(ctx, h, req, job.Row)
	}
	if err != nil {
		return occurrence.Settled{}, err
	}
	h.Changed(jobqueue.CancelNotice(req.Scope.EventStore))
	h.Changed(jobqueue.Notice(req.Scope.EventStore))
	result.Settlement = h.Settlement
	return result, nil
}

// eraseJob erases a locked job, and the one that compensates for it.
func eraseJob(ctx context.Context, tx driver.Tx, req request, job jobqueue.StoredJob) (occurrence.Settled, error) {
	before := job.Row
	found, err := jobqueue.ReadJobReceipts(ctx, tx, req.Scope, req.ID)
	if err != nil {
		return occurrence.Settled{}, err
	}
	receipts, err := eraseReceipts(ctx, tx, found)
	if err != nil {
		return occurrence.Settled{}, err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return occurrence.Settled{}, err
	}
	row := erasedJob(before, req.EraseOccurrence, eventrules.Microseconds(now))
	item := row.ToItem(req.Scope)
	result := occurrence.Settled{State: item.State, Already: job.IsErased() && receipts.Len() == 0}
	if !before.GivenUpAt.IsZero() {
		isUnchanged, err := eraseCompensation(ctx, tx, req, item.GiveUpID())
		if err != nil {
			return occurrence.Settled{}, err
		}
		result.Already = result.Already && isUnchanged
	}
	if result.Already {
		return result, nil
	}
	if err := passOnUniqueKey(ctx, tx, before); err != nil {
		return occurrence.Settled{}, err
	}
	tx.Notify(jobqueue.CancelNotice(req.Scope.EventStore))
	tx.Notify(jobqueue.Notice(req.Scope.EventStore))
	writes := []driver.Write{table.Put(schema.OccurrenceTable, row).Write, table.Put(schema.IDTable, job.ErasedID()).Write, receipts}
	if req.isAudited {
		writes = append(writes, recordErasure(req.EraseOccurrence, now))
	}
	err = tx.Write(ctx, writes...)
	if err != nil || !before.EndedAt.IsZero() {
		return result, err
	}
	return result, jobqueue.UnblockSuccessors(ctx, tx, req.Scope.EventStore, []schema.OccurrenceRow{before})
}

// eraseCompensation erases the job with this id, which compensates for that of the request. It has ended first, so
// retention can have deleted it.
func eraseCompensation(ctx context.Context, tx driver.Tx, req request, id string) (isUnchanged bool, err error) {
	req.ID = id
	job, err := lockJob(ctx, tx, req.Scope, id)
	if _, isGone := errors.AsType[*occurrence.UnknownOccurrenceError](err); isGone {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	erased, err := eraseJob(ctx, tx, req, job)
	return erased.Already, err
}

// recordErasure returns the entry in the audit log.
func recordErasure(req occurrence.EraseOccurrence, now time.Time) driver.Write {
	return acts.Record(now, req.Operator, req.Reason, "erase", countersign.NewSubject(countersign.JobSubject, req.ID))
}

var latestKeys = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "", table.Reversed, table.Show("queue_key number unique_key"))

// passOnUniqueKey lets the key of a job that is being erased lead to another job that has it, so that a search still finds that.
// The key stays free, because such a job has begun or ended. If there is none among the trigger's latest jobs, the key is deleted.
func passOnUniqueKey(ctx context.Context, tx driver.Tx, job schema.OccurrenceRow) error {
	if job.UniqueKey == "" {
		return nil
	}
	key := schema.UniqueKeyRow{Queue: job.Queue, Trigger: job.Trigger, Key: job.UniqueKey}
	known := table.Find(jobqueue.LockUniqueKey, key)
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
		if other.UniqueKey == key.Key && other.Number != job.Number {
			key.Number = max(key.Number, other.Number)
		}
	}
	if key.Number == 0 {
		return tx.Write(ctx, table.Delete(schema.UniqueKeyTable, key).Write)
	}
	return tx.Write(ctx, table.Put(schema.UniqueKeyTable, key).Write)
}

// lockJob locks an occurrence.
func lockJob(ctx context.Context, tx driver.Tx, scope countersign.Scope, id string) (jobqueue.StoredJob, error) {
	queue := table.Find(schema.QueueByScope, schema.QueueRow{Scope: scope})
	if err := tx.Read(ctx, &queue.Read); err != nil {
		return jobqueue.StoredJob{}, err
	}
	ids := table.Find(jobqueue.NumberByID)
	for row := range queue.Each {
		ids.Add(schema.IDRow{Queue: row.Key, ID: schema.IDOf(id)})
	}
	if err := tx.Read(ctx, &ids.Read); err != nil {
		return jobqueue.StoredJob{}, err
	}
	job := table.Find(jobqueue.LockWholeJob)
	for row := range ids.Each {
		job.Add(schema.OccurrenceRowAt(row.Queue, row.Number))
	}
	if err := tx.Read(ctx, &job.Read, &ids.Read); err != nil { // the id again, as it is under the lock
		return jobqueue.StoredJob{}, err
	}
	if job.Found.Len() == 0 || ids.Found.Len() == 0 {
		return jobqueue.StoredJob{}, &occurrence.UnknownOccurrenceError{ID: id}
	}
	return jobqueue.StoredJob{ID: ids.Row(0), Row: job.Row(0)}, nil
}

// eraseReceipts returns the write that empties receipts of locked jobs. They stay, so that
// a handler that still runs can't repeat an effect. It deletes the records of their calls at once.
func eraseReceipts(ctx context.Context, tx driver.Tx, receipts []receipt.Receipt) (driver.Write, error) {
	if err := jobqueue.DeleteCalls(ctx, tx, receipts); err != nil {
		return driver.Write{}, err
	}
	emptied := table.Put(schema.EffectReceiptTable)
	for _, r := range receipts {
		if !isErased(r) {
			emptied.Add(erasedReceipt(r))
		}
	}
	return emptied.Write, nil
}

func erasedReceipt(r receipt.Receipt) receipt.Receipt {
	if len(r.Reasons) > 0 {
		r.Reasons = erasedReasons
	}
	r.Response = nil
	return r
}

// isErased reports whether a receipt has no content.
func isErased(r receipt.Receipt) bool {
	hasReasons := len(r.Reasons) > 0 && !slices.Equal(r.Reasons, erasedReasons)
	return !hasReasons && len(r.Response) == 0
}

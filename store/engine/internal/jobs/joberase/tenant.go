package joberase

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/flows"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// The erasure of a tenant stops and deletes jobs in the batches of a [flowErasure]. Its caller names the members, and records the act.

// StopAll cancels the unfinished ones of some jobs, without undoing.
func StopAll(ctx context.Context, h *txn.Handle, scope countersign.Scope, refs []inspect.JobRef, operator, reason string) error {
	e := &flowErasure{handle: h, req: occurrence.EraseOccurrence{Scope: scope, Operator: operator, Reason: reason}}
	e.unlessUndoing, e.isUndoing = map[string]bool{}, map[string]bool{}
	for _, ref := range refs {
		if ref.UnlessUndoing {
			e.unlessUndoing[ref.ID] = true
		}
	}
	return e.inBatches(ctx, refs, e.stop)
}

// withoutUndoing leaves out those of some locked jobs that [inspect.JobRef].UnlessUndoing spares. A cancellation needs
// the same lock, so one that was accepted after the caller's search is still carried out.
func (e *flowErasure) withoutUndoing(ctx context.Context, tx driver.Tx, jobs []jobqueue.StoredJob) ([]jobqueue.StoredJob, error) {
	if len(e.unlessUndoing) == 0 {
		return jobs, nil
	}
	heads := table.Find(jobqueue.ReceiptByKey)
	for _, job := range jobs {
		if id := job.Row.ToItem(e.req.Scope).ID; e.unlessUndoing[id] {
			heads.Add(receipt.Receipt{Key: jobstep.Key(e.req.Scope, id, jobstep.FlowHead, flowstore.HeadName)})
		}
	}
	if err := tx.Read(ctx, &heads.Read); err != nil {
		return nil, err
	}
	for head := range heads.Each {
		e.isUndoing[head.Key.Occurrence] = inspect.UndosOf([]receipt.Receipt{head}).IsUndoing
	}
	slices.SortFunc(jobs, func(a, b jobqueue.StoredJob) int { return cmp.Compare(a.Row.Number, b.Row.Number) }) // parents first
	return slices.DeleteFunc(jobs, func(job jobqueue.StoredJob) bool {
		id := job.Row.ToItem(e.req.Scope).ID
		if parent, _, isChild := jobstep.ParseChildID(job.Row.IdempotencyID); isChild && e.unlessUndoing[id] && e.isUndoing[parent] {
			e.isUndoing[id] = true
		}
		return e.isUndoing[id]
	}), nil
}

// DeleteAll deletes those of some jobs that can't run any more.
func DeleteAll(ctx context.Context, h *txn.Handle, scope countersign.Scope, refs []inspect.JobRef) error {
	e := &flowErasure{handle: h, req: occurrence.EraseOccurrence{Scope: scope}}
	return e.inBatches(ctx, refs, e.delete)
}

func (e *flowErasure) inBatches(ctx context.Context, refs []inspect.JobRef, do func(context.Context, []flows.Member) error) error {
	queue := table.Find(schema.QueueByScope, schema.QueueRow{Scope: e.req.Scope})
	if err := e.handle.DB.Read(ctx, &queue.Read); err != nil || queue.Found.Len() == 0 {
		return err
	}
	e.queue = queue.Row(0).Key
	for batch := range slices.Chunk(refs, flowsErasedAtOnce) {
		members := make([]flows.Member, len(batch))
		for i, ref := range batch {
			members[i] = flows.Member{ID: ref.ID, Number: ref.Number}
		}
		if err := do(ctx, members); err != nil {
			return err
		}
	}
	return nil
}

// delete deletes those of some members that can't run any more. The last transaction finds no further step, and deletes their jobs.
// Other receipts stay, because no event may outlive its receipt.
func (e *flowErasure) delete(ctx context.Context, members []flows.Member) error {
	for hasMore := true; hasMore; {
		err := e.change(ctx, members, func(ctx context.Context, tx driver.Tx, jobs []jobqueue.StoredJob, now time.Time) (bool, error) {
			jobs = slices.DeleteFunc(jobs, func(job jobqueue.StoredJob) bool {
				return job.Row.EndedAt.IsZero() || job.Row.IsStopping() && job.Row.At > now.UnixMicro()
			})
			ranges, err := e.rangesOf(ctx, tx, jobs)
			if err != nil {
				return false, err
			}
			var steps []receipt.Receipt
			err = jobqueue.ReceiptKeys.Each(ctx, tx, ranges, func(r receipt.Receipt) bool {
				if jobstep.IsStep(r.Key) {
					steps = append(steps, r)
				}
				return len(steps) <= e.mostReceipts()
			})
			if err != nil {
				return false, err
			}
			hasMore = len(steps) > e.mostReceipts()
			steps = steps[:min(len(steps), e.mostReceipts())]
			if err := jobqueue.DeleteCalls(ctx, tx, steps); err != nil {
				return false, err
			}
			if err := tx.Write(ctx, table.Delete(schema.EffectReceiptTable, steps...).Write); err != nil || hasMore {
				return true, err
			}
			return true, e.deleteJobs(ctx, tx, jobs)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (e *flowErasure) deleteJobs(ctx context.Context, tx driver.Tx, jobs []jobqueue.StoredJob) error {
	rows := table.Delete(schema.OccurrenceTable)
	ids := table.Delete(schema.IDTable)
	labels := table.Delete(schema.LabelTable)
	var entries []receipt.Receipt
	keys := table.Find(jobqueue.LockUniqueKey)
	isAsked := map[schema.UniqueKeyRow]bool{}
	isDeleted := map[uint64]bool{}
	for _, job := range jobs {
		rows.Add(job.Row)
		ids.Add(job.ID)
		labels.Add(schema.LabelRow{LabelledKey: schema.JobLabelKey(e.req.Scope, job.Row.Number)})
		isDeleted[job.Row.Number] = true
		if jobstep.IsFlow(job.Row.Trigger) {
			entries = append(entries, flows.ListEntries(job.Row.ToItem(e.req.Scope))...)
		}
		if key := (schema.UniqueKeyRow{Queue: e.queue, Trigger: job.Row.Trigger, Key: job.Row.UniqueKey}); key.Key != "" && !isAsked[key] {
			isAsked[key] = true
			keys.Add(key)
		}
	}
	if err := tx.Read(ctx, &keys.Read); err != nil {
		return err
	}
	freed := table.Delete(schema.UniqueKeyTable)
	for key := range keys.Each {
		if isDeleted[key.Number] {
			freed.Add(key)
		}
	}
	return tx.Write(ctx, freed.Write, ids.Write, rows.Write, labels.Write, table.Delete(schema.EffectReceiptTable, entries...).Write)
}

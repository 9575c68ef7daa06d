package jobprune

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/flows"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

const receiptKeyColumns = "event_store namespace occurrence effect"

var (
	lockReceiptKey = table.With(jobqueue.ReceiptByKey, table.Locked, table.Show(receiptKeyColumns))
	namesAndPhase  = table.With(schema.OccurrenceAt, table.Show("queue_key number trigger_id phase idempotency_id"))
)

// SweepSteps looks at the keys of some steps and entries in lists of flows, which follow each other in their table. isEnd says that none
// comes after them.
//
//   - It deletes those whose jobs were pruned or dropped. An older release leaves them behind, and so does an interrupted pruning.
//   - It trims the flows that have continued: see [flows.Trim].
func SweepSteps(ctx context.Context, h *txn.Handle, steps []receipt.Receipt, isEnd bool, cut time.Time, unknown func(error) error) error {
	jobs, err := readJobsOf(ctx, h.DB, steps)
	if err != nil {
		return err
	}
	if err := pruneAgain(ctx, h, jobs, steps, cut); err != nil {
		return err
	}
	if err := deleteOrphans(ctx, h.DB, jobs.orphans(steps), unknown); err != nil {
		return err
	}
	return flows.Trim(ctx, h.DB, jobs.mayHaveContinued(steps, isEnd), cut, unknown)
}

func deleteOrphans(ctx context.Context, db driver.Driver, orphans []receipt.Receipt, unknown func(error) error) error {
	if len(orphans) == 0 {
		return nil
	}
	return txn.Run(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		held := table.Find(lockReceiptKey, orphans...) // else a new job with the same id could store one after the check
		if err := tx.Read(ctx, &held.Read); err != nil {
			return err
		}
		jobs, err := readJobsOf(ctx, tx, held.Rows())
		if err != nil {
			return err
		}
		return tx.Write(ctx, table.Delete(schema.EffectReceiptTable, jobs.orphans(held.Rows())...).Write)
	}, unknown)
}

// pruneAgain deletes the pruned flows with generated ids that still have a round or a status. Release 1d212f7b takes those receipts for
// effects, and keeps the job for them.
func pruneAgain(ctx context.Context, h *txn.Handle, jobs jobsOfSteps, steps []receipt.Receipt, cut time.Time) error {
	for _, r := range steps {
		kind, _, _ := jobstep.Parse(r.Key.Effect)
		job := jobs[r.Key.Occurrence]
		isUnknownToOlder := kind.IsOfFlow() && kind != jobstep.FlowHead && kind != jobstep.FlowStep && kind != jobstep.FlowSignal
		if job == nil || !isUnknownToOlder || job.Row.Phase < schema.Pruned || !job.ID.IsGenerated || job.IsErased() {
			continue
		}
		whole := findAt(job.Row.Queue, []uint64{job.Row.Number})
		if err := h.DB.Read(ctx, &whole.Read); err != nil {
			return err
		}
		if err := newPruner(h, jobstep.Scope(r.Key.Namespace), cut.UnixMicro()).prune(ctx, whole.Rows()); err != nil {
			return err
		}
		jobs[r.Key.Occurrence] = nil
	}
	return nil
}

// jobsOfSteps has the jobs of some receipts by their ids, with the columns of namesAndPhase. One that does not exist is nil.
type jobsOfSteps map[string]*jobqueue.StoredJob

func (jobs jobsOfSteps) orphans(steps []receipt.Receipt) []receipt.Receipt {
	return slices.DeleteFunc(slices.Clone(steps), func(r receipt.Receipt) bool {
		job := jobs[jobOfReceipt(r.Key)]
		return job != nil && job.Row.Phase < schema.Pruned
	})
}

// mayHaveContinued returns the unfinished flows that have a round among the steps. That receipt sorts after their signals and steps, so
// the last flow can have it in the next page.
func (jobs jobsOfSteps) mayHaveContinued(steps []receipt.Receipt, isEnd bool) (running []flows.Running) {
	for len(steps) > 0 {
		first := steps[0].Key
		var keys []receipt.Key
		hasRound := false
		for ; len(steps) > 0 && steps[0].Key.Occurrence == first.Occurrence; steps = steps[1:] {
			kind, _, _ := jobstep.Parse(steps[0].Key.Effect)
			hasRound = hasRound || kind == jobstep.FlowRound
			keys = append(keys, steps[0].Key)
		}
		job := jobs[first.Occurrence]
		isCut := len(steps) == 0 && !isEnd
		if job != nil && (hasRound || isCut) && jobstep.IsFlow(job.Row.Trigger) && job.Row.Phase < schema.Completed {
			running = append(running, flows.Running{Scope: jobstep.Scope(first.Namespace), Job: jobqueue.KeyOf(job.Row), Keys: keys})
		}
	}
	return running
}

func readJobsOf(ctx context.Context, db driver.Reader, steps []receipt.Receipt) (jobsOfSteps, error) {
	queues := table.Find(schema.QueueByScope)
	keys := map[countersign.Scope]int64{}
	for _, r := range steps {
		scope := jobstep.Scope(r.Key.Namespace)
		if _, asked := keys[scope]; !asked {
			keys[scope] = 0
			queues.Add(schema.QueueRow{Scope: scope})
		}
	}
	if err := db.Read(ctx, &queues.Read); err != nil {
		return nil, err
	}
	scopes := map[int64]countersign.Scope{}
	for row := range queues.Each {
		keys[row.Scope] = row.Key
		scopes[row.Key] = row.Scope
	}
	ids := table.Find(jobqueue.NumberByID)
	jobs := jobsOfSteps{}
	for _, r := range steps {
		job := jobOfReceipt(r.Key)
		if _, asked := jobs[job]; !asked {
			jobs[job] = nil
			ids.Add(schema.IDRow{Queue: keys[jobstep.Scope(r.Key.Namespace)], ID: schema.IDOf(job)})
		}
	}
	if err := db.Read(ctx, &ids.Read); err != nil {
		return nil, err
	}
	rows := table.Find(namesAndPhase)
	idAt := map[jobqueue.JobKey]schema.IDRow{}
	for id := range ids.Each {
		idAt[jobqueue.JobKey{Queue: id.Queue, Number: id.Number}] = id
		rows.Add(schema.OccurrenceRowAt(id.Queue, id.Number))
	}
	if err := db.Read(ctx, &rows.Read); err != nil {
		return nil, err
	}
	for row := range rows.Each {
		jobs[row.ToItem(scopes[row.Queue]).ID] = &jobqueue.StoredJob{ID: idAt[jobqueue.KeyOf(row)], Row: row}
	}
	return jobs, nil
}

// jobOfReceipt returns the id of the job that a step or an entry in a list of flows belongs to.
func jobOfReceipt(key receipt.Key) string {
	if _, job, isEntry := flowstore.ParseEntryKey(key); isEntry {
		return job
	}
	return key.Occurrence
}

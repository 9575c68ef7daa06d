package jobs

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

const receiptKeyColumns = "event_store namespace occurrence effect"

var (
	receiptKeysOf  = table.With(schema.EffectReceiptsOf, table.Show(receiptKeyColumns))
	lockReceiptKey = table.With(ReceiptByKey, table.Locked, table.Show(receiptKeyColumns))
	namesAndPhase  = table.With(schema.OccurrenceAt, table.Show("queue_key number trigger_id phase idempotency_id"))
)

// DeleteOrphanedSteps deletes those of the steps whose jobs were pruned or dropped. An older release leaves them behind, and
// also the entries in the list of flows with unread signals.
func DeleteOrphanedSteps(ctx context.Context, db driver.Driver, steps []receipt.Receipt, unknown func(error) error) error {
	orphans, err := findOrphans(ctx, db, steps)
	if err != nil || len(orphans) == 0 {
		return err
	}
	return txn.Run(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		held := table.Find(lockReceiptKey, orphans...) // else a new job with the same id could store one after the check
		if err := tx.Read(ctx, &held.Read); err != nil {
			return err
		}
		gone, err := findOrphans(ctx, tx, held.Rows())
		if err != nil {
			return err
		}
		return tx.Write(ctx, table.Delete(schema.EffectReceiptTable, gone...).Write)
	}, unknown)
}

func findOrphans(ctx context.Context, db driver.Reader, steps []receipt.Receipt) ([]receipt.Receipt, error) {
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
	isKept := map[string]bool{}
	for _, r := range steps {
		job := jobOfReceipt(r.Key)
		if _, asked := isKept[job]; !asked {
			isKept[job] = false
			ids.Add(schema.IDRow{Queue: keys[jobstep.Scope(r.Key.Namespace)], ID: schema.IDOf(job)})
		}
	}
	if err := db.Read(ctx, &ids.Read); err != nil {
		return nil, err
	}
	rows := table.Find(namesAndPhase)
	for id := range ids.Each {
		rows.Add(schema.OccurrenceRowAt(id.Queue, id.Number))
	}
	if err := db.Read(ctx, &rows.Read); err != nil {
		return nil, err
	}
	for row := range rows.Each {
		isKept[row.ToItem(scopes[row.Queue]).ID] = row.Phase < schema.Pruned
	}
	return slices.DeleteFunc(slices.Clone(steps), func(r receipt.Receipt) bool { return isKept[jobOfReceipt(r.Key)] }), nil
}

// jobOfReceipt returns the id of the job that a step or an entry in the list of flows with unread signals belongs to.
func jobOfReceipt(key receipt.Key) string {
	if _, job, isEntry := flowstore.ParseEntryKey(key); isEntry {
		return job
	}
	return key.Occurrence
}

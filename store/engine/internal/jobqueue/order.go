package jobqueue

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Jobs that wait behind another job of their order key are blocked, so that claims don't read them: see
// [schema.OccurrenceRow.IsBlocked]. Blocking only saves reads. Claims check the order of all other jobs.
//
// Two rules ensure that every blocked job has an earlier unfinished job with its key:
//
//   - A transaction blocks a job only if it has inserted an earlier waiting one, or has locked and written it: see [Touch]. A
//     running job does not count, because its handler's transaction would fail.
//   - A transaction that ends a job locks the next ready one, and unblocks it.

var lockSuccessor = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id order_key phase", "number", table.Locked, table.Show("queue_key number trigger_id phase at priority order_key"))

var setPriority = table.Setting(&schema.OccurrenceTable.Table, "priority")

// Touch returns a write that leaves locked jobs as they are. A user's transaction whose snapshot is older can't end them afterwards,
// and so can't overlook the jobs that were blocked behind them. On Postgres, the lock alone would not stop it.
func Touch(locked []schema.OccurrenceRow) driver.Write {
	return table.Update(schema.OccurrenceTable, setPriority, locked...).Write
}

// AddOrderKeys adds the look-ups for the unfinished jobs of a trigger that have these keys.
func AddOrderKeys(read *table.Read[schema.OccurrenceRow], t schema.QueueTriggerRow, keys []string) {
	for _, key := range keys {
		for _, phase := range Unfinished {
			row := t.In(phase)
			row.OrderKey = key
			read.Add(row)
		}
	}
}

// UnblockSuccessors unblocks the next ready job behind each of those whose end the transaction has written.
func UnblockSuccessors(ctx context.Context, tx driver.Tx, eventStore string, ended []schema.OccurrenceRow) error {
	slices.SortFunc(ended, func(a, b schema.OccurrenceRow) int { // the order of locking
		return cmp.Or(cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.Number, b.Number))
	})
	successors := table.Find(lockSuccessor)
	successors.Limit = 1
	successors.Eager = true // records with its unique key can lock it all the time
	for _, row := range ended {
		if row.OrderKey != "" {
			row.Phase = schema.Ready
			successors.Add(row)
		}
	}
	if successors.LookUps.Len() == 0 {
		return nil
	}
	if err := tx.Read(ctx, &successors.Read); err != nil {
		return err
	}
	return unblock(ctx, tx, eventStore, successors.Rows())
}

// unblock unblocks those of the locked jobs that are blocked.
func unblock(ctx context.Context, tx driver.Tx, eventStore string, locked []schema.OccurrenceRow) error {
	moved := table.Update(schema.OccurrenceTable, MoveEntry)
	done := map[JobKey]bool{}
	for _, row := range locked {
		key := KeyOf(row)
		if row.IsBlocked() && !done[key] {
			done[key] = true
			row.SetReady(eventStore, false)
			moved.Add(row)
		}
	}
	if len(done) == 0 {
		return nil
	}
	tx.Notify(Notice(eventStore))
	return tx.Write(ctx, moved.Write)
}

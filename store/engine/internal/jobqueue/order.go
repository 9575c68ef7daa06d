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
//   - A transaction blocks a job only if it has inserted an earlier waiting one, or has locked and written it: see
//     [Touch]. A running job does not count, because its handler's transaction would fail.
//   - A transaction that ends a job locks the next ready one, and unblocks it.

var lockSuccessor = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id order_key phase", "number", table.Locked, table.Show("queue_key number trigger_id phase at priority order_key limit_key due_at acts"))

var setPriority = table.Setting(&schema.OccurrenceTable.Table, "priority")

// Touch returns a write that leaves locked jobs as they are. A user's transaction whose snapshot is older can't end
// them afterwards, and so can't overlook the jobs that were blocked behind them. On Postgres, the lock alone would not
// stop it.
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

// An OrderKey names the jobs that run one after another.
type OrderKey struct {
	trigger schema.QueueTriggerKey
	key     string
}

// OrderKeyOf returns the order key of a job.
func OrderKeyOf(job schema.OccurrenceRow) OrderKey { return OrderKey{job.QueueTrigger(), job.OrderKey} }

// ComparePlaces orders jobs by their queues and numbers, which is the order of locking.
func ComparePlaces(a, b schema.OccurrenceRow) int {
	return cmp.Or(cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.Number, b.Number))
}

// ReadFirstOfOrder returns the first unfinished job for the order key of each blocked job, with one read.
func ReadFirstOfOrder(ctx context.Context, r driver.Reader, jobs []schema.OccurrenceRow) (map[OrderKey]schema.OccurrenceRow, error) {
	heads := table.Find(FirstOfOrder)
	heads.Limit = 1
	isAsked := map[OrderKey]bool{}
	for _, job := range jobs {
		if job.IsBlocked() && job.OrderKey != "" && !isAsked[OrderKeyOf(job)] {
			isAsked[OrderKeyOf(job)] = true
			AddOrderKeys(heads, schema.QueueTriggerRow{Queue: job.Queue, Trigger: job.Trigger}, []string{job.OrderKey})
		}
	}
	if len(isAsked) == 0 {
		return nil, nil
	}
	if err := r.Read(ctx, &heads.Read); err != nil {
		return nil, err
	}
	firsts := map[OrderKey]schema.OccurrenceRow{}
	for head := range heads.Each {
		if first, isKnown := firsts[OrderKeyOf(head)]; !isKnown || head.Number < first.Number {
			firsts[OrderKeyOf(head)] = head
		}
	}
	return firsts, nil
}

// UnblockSuccessors unblocks the next ready job behind each of those whose end the transaction has written.
func UnblockSuccessors(ctx context.Context, tx driver.Tx, eventStore string, ended []schema.OccurrenceRow) error {
	_, err := PassOnOrderKeys(ctx, tx, eventStore, ended)
	return err
}

// PassOnOrderKeys is [UnblockSuccessors], and also reports whether any of the ended jobs has a ready job behind it.
func PassOnOrderKeys(ctx context.Context, tx driver.Tx, eventStore string, ended []schema.OccurrenceRow) (hasSuccessors bool, err error) {
	slices.SortFunc(ended, ComparePlaces)
	if !slices.ContainsFunc(ended, func(row schema.OccurrenceRow) bool { return row.OrderKey != "" }) {
		return false, nil
	}
	successors := table.Find(lockSuccessor)
	successors.Limit = 1
	successors.Eager = true // records with its unique key can lock it all the time
	for _, row := range ended {
		if row.OrderKey != "" {
			row.Phase = schema.Ready
			successors.Add(row)
		}
	}
	if err := tx.Read(ctx, &successors.Read); err != nil {
		return false, err
	}
	return successors.Found.Len() > 0, unblock(ctx, tx, eventStore, successors.Rows())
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

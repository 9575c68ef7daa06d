package jobqueue

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/transitions"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A StoredJob is both rows of a job.
type StoredJob struct {
	ID  schema.IDRow
	Row schema.OccurrenceRow
}

// IsErased reports whether an erasure has written the rows. Release 1c69713 leaves the unique key, and 1d212f7b the limit key.
func (j StoredJob) IsErased() bool {
	return j.ID.Sum == [32]byte{} && j.Row.UniqueKey == "" && j.Row.LimitKey == ""
}

// ErasedID returns the row of the id without the hash, from which a short payload could be guessed.
func (j StoredJob) ErasedID() schema.IDRow {
	j.ID.Sum = [32]byte{}
	return j.ID
}

var lockCall = table.NewQuery(schema.EvidenceTable, "message_key", "", table.Locked)

// DeleteCalls deletes the records of the calls among the receipts. A call in doubt stays for an operator, without its reason.
func DeleteCalls(ctx context.Context, tx driver.Tx, receipts []receipt.Receipt) error {
	calls := table.Find(lockCall)
	for _, r := range receipts {
		if kind, name, _ := jobstep.Parse(r.Key.Effect); kind == jobstep.Call {
			calls.Add(schema.EvidenceRow{Key: jobstep.CallKey(r.Key.Occurrence, name)})
		}
	}
	if calls.LookUps.Len() == 0 {
		return nil
	}
	if err := tx.Read(ctx, &calls.Read); err != nil {
		return err
	}
	gone := table.Delete(schema.EvidenceTable)
	kept := table.Put(schema.EvidenceTable)
	for row := range calls.Each {
		record, err := row.Decode(time.Time{})
		if err != nil {
			continue // Verify reports it
		}
		if !transitions.IsInDoubt(record) {
			gone.Add(row)
			continue
		}
		record.Reason = ""
		row, err = schema.NewEvidenceRow(record)
		if err != nil {
			return err
		}
		kept.Add(row)
	}
	return tx.Write(ctx, gone.Write, kept.Write)
}

// SortUniqueKeys sorts rows in the order of locking.
func SortUniqueKeys(rows []schema.UniqueKeyRow) {
	slices.SortFunc(rows, func(a, b schema.UniqueKeyRow) int {
		return cmp.Or(cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.Trigger, b.Trigger), cmp.Compare(a.Key, b.Key))
	})
}

// FreeUniqueKeys deletes the keys that still lead to these jobs, which are being pruned or erased.
func FreeUniqueKeys(ctx context.Context, tx driver.Tx, jobs []schema.OccurrenceRow) error {
	var wanted []schema.UniqueKeyRow
	isGoing := map[JobKey]bool{}
	for _, row := range jobs {
		if row.UniqueKey != "" {
			isGoing[KeyOf(row)] = true
			wanted = append(wanted, schema.UniqueKeyRow{Queue: row.Queue, Trigger: row.Trigger, Key: row.UniqueKey})
		}
	}
	if len(wanted) == 0 {
		return nil
	}
	SortUniqueKeys(wanted)
	keys := table.Find(LockUniqueKey, slices.Compact(wanted)...)
	if err := tx.Read(ctx, &keys.Read); err != nil {
		return err
	}
	freed := table.Delete(schema.UniqueKeyTable)
	for row := range keys.Each {
		if isGoing[JobKey{Queue: row.Queue, Number: row.Number}] {
			freed.Add(row)
		}
	}
	return tx.Write(ctx, freed.Write)
}

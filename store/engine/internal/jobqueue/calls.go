package jobqueue

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/transitions"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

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

package ledger

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/transitions"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/jobs"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// DeleteOrphanedCalls looks at a page of calls after a key, and deletes those that have outlived the steps of their jobs. That happens
// if a call was still in doubt when its job was pruned or erased, or if its namespace was dropped. next is empty after the last page.
func DeleteOrphanedCalls(ctx context.Context, l *Ledger, after string, limit int) (deleted int, next string, err error) {
	page := table.Find(evidenceAfter, schema.EvidenceRow{Key: max(after, jobstep.CallPrefix)})
	page.Limit = limit
	if err := l.db.Read(ctx, &page.Read); err != nil {
		return 0, after, err
	}
	rows := slices.DeleteFunc(page.Rows(), func(row schema.EvidenceRow) bool { return !strings.HasPrefix(row.Key, jobstep.CallPrefix) })
	if len(rows) == page.Limit {
		next = rows[len(rows)-1].Key
	}
	orphans, err := findOrphans(ctx, l.db, rows)
	if err != nil || len(orphans) == 0 {
		return 0, next, err
	}
	err = txn.Run(ctx, l.db, func(ctx context.Context, tx driver.Tx) error {
		held := table.Find(lockEvidence, orphans...) // else a new job with the same id could take one after the check
		if err := tx.Read(ctx, &held.Read); err != nil {
			return err
		}
		gone, err := findOrphans(ctx, tx, held.Rows())
		if err != nil {
			return err
		}
		deleted = len(gone)
		return tx.Write(ctx, table.Delete(schema.EvidenceTable, gone...).Write)
	}, func(err error) error { return &ack.UnknownOutcomeError{Key: "pruning", Err: err} })
	return deleted, next, err
}

// findOrphans returns the calls that are not in doubt, and whose note is gone or erased.
func findOrphans(ctx context.Context, db driver.Reader, rows []schema.EvidenceRow) ([]schema.EvidenceRow, error) {
	rows = slices.DeleteFunc(slices.Clone(rows), func(row schema.EvidenceRow) bool {
		_, _, isCall := jobstep.ParseCallKey(row.Key)
		record, err := row.Decode(time.Time{})
		return !isCall || err != nil || transitions.IsInDoubt(record)
	})
	if len(rows) == 0 {
		return nil, nil
	}
	refs, err := refsOf(ctx, db, rows)
	if err != nil {
		return nil, err
	}
	notes := table.Find(jobqueue.ReceiptByKey)
	for _, row := range rows {
		if ref := refs[row.Key]; ref != (jobs.Ref{}) {
			id, name, _ := jobstep.ParseCallKey(row.Key)
			notes.Add(receipt.Receipt{Key: jobstep.Key(ref.Scope, id, jobstep.Call, name)})
		}
	}
	if err := db.Read(ctx, &notes.Read); err != nil {
		return nil, err
	}
	isKept := map[string]bool{}
	for note := range notes.Each {
		step := jobstep.StepOf(note)
		isKept[step.Record] = step.State != jobstep.Erased
	}
	return slices.DeleteFunc(rows, func(row schema.EvidenceRow) bool { return isKept[row.Key] }), nil
}

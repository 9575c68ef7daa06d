package backfill

import (
	"context"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	evidenceAfter = table.NewQuery(schema.EvidenceTable, "", "message_key")
	lockEvidence  = table.NewQuery(schema.EvidenceTable, "message_key", "", table.Locked)
	setWaiting    = table.Setting(&schema.EvidenceTable.Table, "waiting_at")
)

// indexDeliveries corrects the index of waiting deliveries. Release 1c69713 makes no entry for a delivery that it begins, and leaves
// the entry of one that it finishes. Step 6 of the SQL schemas makes entries without their times.
func indexDeliveries(ctx context.Context, db driver.Driver, at *position) (isLast bool, err error) {
	page := table.Find(evidenceAfter, schema.EvidenceRow{Key: at.Name})
	page.Limit = pageRows
	if err := db.Read(ctx, &page.Read); err != nil || page.Found.Len() == 0 {
		return true, err
	}
	rows := page.Rows()
	at.Name = rows[len(rows)-1].Key
	isLast = len(rows) < pageRows
	wrong := reindexed(rows)
	if len(wrong) == 0 {
		return isLast, nil
	}
	return isLast, change(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		locked := table.Find(lockEvidence, wrong...)
		if err := tx.Read(ctx, &locked.Read); err != nil {
			return err
		}
		return tx.Write(ctx, table.Update(schema.EvidenceTable, setWaiting, reindexed(locked.Rows())...).Write)
	})
}

// reindexed returns those of the rows whose entry is wrong, with the right one.
func reindexed(rows []schema.EvidenceRow) (changed []schema.EvidenceRow) {
	for _, row := range rows {
		record, err := row.Decode(time.Time{})
		if err != nil {
			continue
		}
		if right := schema.WaitingAt(record); right.UnixMicro() != row.WaitingAt.UnixMicro() {
			row.WaitingAt = right
			changed = append(changed, row)
		}
	}
	return changed
}

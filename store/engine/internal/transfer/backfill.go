package transfer

import (
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// waitingSinceUnknown is what step 6 of the schema writes to waiting_at. It comes before all times.
const waitingSinceUnknown = int64(1)

var (
	listedColumn  = table.Positions(&schema.EvidenceTable.Table, "listed")[0]
	recordColumn  = table.Positions(&schema.EvidenceTable.Table, "record")[0]
	waitingColumn = table.Positions(&schema.EvidenceTable.Table, "waiting_at")[0]
	keyColumn     = table.Positions(&schema.EvidenceTable.Table, "message_key")[0]
)

// backfill gives a row of an older release the values that the steps of the schema give to the rows that they find. The target has run
// its steps while it was empty. A row that this release has written stays as it is.
//
// Each step that fills a column needs its counterpart here. TestImportIsTheSameAsMigration compares the two.
func backfill(t *driver.Table, row []any) {
	if t == &schema.EvidenceTable.Table {
		backfillWaiting(row)
	}
}

// backfillWaiting adds an unfinished delivery to the index in which status and the lists look for it.
func backfillWaiting(row []any) {
	if row[listedColumn] != nil || row[waitingColumn] != nil {
		return
	}
	stored := schema.EvidenceRow{Key: row[keyColumn].(string), Record: row[recordColumn].(string)}
	record, err := stored.Decode(time.Time{})
	if err != nil {
		return // it is copied as it is, and Verify reports it
	}
	if !schema.WaitingAt(record).IsZero() {
		row[waitingColumn] = waitingSinceUnknown
	}
}

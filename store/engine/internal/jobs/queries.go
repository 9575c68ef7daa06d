package jobs

import (
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	idsOf              = table.NewQuery(schema.IDTable, "queue_key", "")
	completeOccurrence = table.Setting(&schema.OccurrenceTable.Table, "trigger_id phase at order_key ended_at event_store wake_at") // a completion changes no other columns
)

var (
	lockNumber = table.With(schema.OccurrenceAt, table.Locked)
	phaseAt    = table.NewQuery(schema.OccurrenceTable, "queue_key number", "", table.Show("queue_key number phase epoch"))
)

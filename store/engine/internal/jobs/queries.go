package jobs

import (
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	idsOf              = schema.IDTable.Query("queue_key", "")
	completeOccurrence = table.Setting(&schema.OccurrenceTable.Table, "trigger_id phase at order_key ended_at event_store wake_at") // a completion changes no other columns
)

var (
	lockNumber = schema.OccurrenceAt.Locked()
	phaseAt    = schema.OccurrenceTable.Query("queue_key number", "").Show("queue_key number phase epoch")
)

package jobs

import (
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	idsOf   = table.NewQuery(schema.IDTable, "queue_key", "")
	phaseAt = table.NewQuery(schema.OccurrenceTable, "queue_key number", "", table.Show("queue_key number phase epoch"))
)

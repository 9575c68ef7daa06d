package claims

import (
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	dueAfter          = schema.OccurrenceTable.Query("queue_key trigger_id phase", "at number").Show("queue_key number trigger_id phase at attempt priority order_key acts")
	leasesAfter       = dueAfter.Show("queue_key number trigger_id phase at")
	latestLeases      = jobqueue.DueIndex.Reversed().Show("queue_key number trigger_id phase at")
	setLeases         = table.Setting(&schema.QueueTriggerTable.Table, "leases")
	setLeasesAndRate  = table.Setting(&schema.QueueTriggerTable.Table, "leases rate_at")
	lockTriggerIfFree = jobqueue.LockQueueTrigger.With(func(q *driver.Query) { q.Skip = true })
	lockJobIfFree     = schema.OccurrenceTable.Query("queue_key number", "").Locked().With(func(q *driver.Query) { q.Skip = true })
)

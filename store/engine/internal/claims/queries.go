package claims

import (
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	dueBehind             = schema.OccurrenceTable.Query("queue_key trigger_id phase", "at number").Show("queue_key number trigger_id phase at attempt priority order_key acts")
	leasesBehind          = dueBehind.Show("queue_key number trigger_id phase at")
	latestLeases          = jobqueue.DueIndex.Reversed().Show("queue_key number trigger_id phase at")
	countLeases           = table.Setting(&schema.QueueTriggerTable.Table, "leases")
	takeTokens            = table.Setting(&schema.QueueTriggerTable.Table, "leases rate_at")
	queueTriggerIfNotHeld = jobqueue.LockQueueTrigger.With(func(q *driver.Query) { q.Skip = true })
	takeIfNotHeld         = schema.OccurrenceTable.Query("queue_key number", "").Locked().With(func(q *driver.Query) { q.Skip = true })
)

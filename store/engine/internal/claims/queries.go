package claims

import (
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

const candidateColumns = "queue_key number trigger_id phase at attempt priority order_key acts limit_key due_at"

var (
	dueAfter          = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "at number", table.Show(candidateColumns))
	leasesAfter       = table.With(dueAfter, table.Show("queue_key number trigger_id phase at"))
	latestLeases      = table.With(jobqueue.DueIndex, table.Reversed, table.Show("queue_key number trigger_id phase at worker"))
	setLeases         = table.Setting(&schema.QueueTriggerTable.Table, "leases last_turn key_turns")
	setLeasesAndRate  = table.Setting(&schema.QueueTriggerTable.Table, "leases rate_at last_turn key_turns")
	turnsOfQueue      = table.With(jobqueue.QueueTriggersOf, table.Show("queue_key trigger_id last_turn"))
	lockTriggerIfFree = table.With(jobqueue.LockQueueTrigger, table.SkipLocked)
	lockJobIfFree     = table.NewQuery(schema.OccurrenceTable, "queue_key number", "", table.Locked, table.SkipLocked)
)

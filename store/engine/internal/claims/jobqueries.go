package claims

import (
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// candidateColumns are what a claim must know of a job before it chooses: not the payload.
const candidateColumns = "queue_key number trigger_id phase at attempt priority order_key acts limit_key due_at"

// The queries that claims and their sweeps share.
var (
	dueAfter          = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "at number", table.Show(candidateColumns))
	wakesAfter        = table.NewQuery(schema.OccurrenceTable, "event_store", "wake_at trigger_id queue_key number", table.Show(wakeColumns))
	lockTriggerIfFree = table.With(jobqueue.LockQueueTrigger, table.SkipLocked)
	lockJobIfFree     = table.NewQuery(schema.OccurrenceTable, "queue_key number", "", table.Locked, table.SkipLocked)
)

// wakeColumns are what a scan of the wake index reads of a job.
const wakeColumns = "queue_key number trigger_id phase at priority ended_at event_store wake_at"

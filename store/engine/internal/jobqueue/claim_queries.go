package jobqueue

import (
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// CandidateColumns are what a claim must know of a job before it chooses: not the payload.
const CandidateColumns = "queue_key number trigger_id phase at attempt priority order_key acts limit_key due_at"

// The queries that claims and their sweeps share.
var (
	DueAfter          = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "at number", table.Show(CandidateColumns))
	WakesAfter        = table.NewQuery(schema.OccurrenceTable, "event_store", "wake_at trigger_id queue_key number", table.Show(WakeColumns))
	LockTriggerIfFree = table.With(LockQueueTrigger, table.SkipLocked)
	LockJobIfFree     = table.NewQuery(schema.OccurrenceTable, "queue_key number", "", table.Locked, table.SkipLocked)
)

// WakeColumns are what a scan of the wake index reads of a job.
const WakeColumns = "queue_key number trigger_id phase at priority ended_at event_store wake_at"

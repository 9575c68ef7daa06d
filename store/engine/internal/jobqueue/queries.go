package jobqueue

import (
	"fmt"

	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// The queries of queues, triggers and schedules.
var (
	queuesIn         = table.NewQuery(schema.QueueTable, "event_store", "")
	QueueByKey       = table.NewQuery(schema.QueueTable, "queue_key", "")
	QueueTriggerByID = table.NewQuery(schema.QueueTriggerTable, "queue_key trigger_id", "")
	LockQueueTrigger = table.With(QueueTriggerByID, table.Locked)
	QueueTriggersOf  = table.NewQuery(schema.QueueTriggerTable, "queue_key", "")
	TriggerByID      = table.NewQuery(schema.TriggerTable, "event_store trigger_id", "")
	NewestTrigger    = table.With(TriggerByID, table.Reversed)
	NewestRevision   = table.With(NewestTrigger, table.Show("event_store trigger_id revision"))
	SchedulesOf      = table.NewQuery(schema.ScheduleTable, "queue_key", "")
)

// The queries and updates of jobs.
var (
	NumberByID         = table.NewQuery(schema.IDTable, "queue_key occurrence_id", "")
	LockOccurrence     = table.With(schema.OccurrenceAt, table.Locked, table.Show("queue_key number trigger_id phase at attempt priority order_key idempotency_id due_at epoch worker failed postponed last_error ended_at acts trace given_up_at limit_key"))
	LockWholeJob       = table.With(schema.OccurrenceAt, table.Locked)
	NumberByUniqueKey  = table.NewQuery(schema.UniqueKeyTable, "queue_key trigger_id unique_key", "")
	LockUniqueKey      = table.With(NumberByUniqueKey, table.Locked)
	LastOccurrence     = table.NewQuery(schema.OccurrenceTable, "queue_key", "", table.Reversed, table.Show("queue_key number"))
	MoveOccurrence     = table.Setting(&schema.OccurrenceTable.Table, "trigger_id phase at attempt order_key due_at epoch worker failed postponed last_error ended_at acts event_store wake_at")
	CompleteOccurrence = table.Setting(&schema.OccurrenceTable.Table, "trigger_id phase at order_key ended_at acts event_store wake_at") // a completion changes no other columns

	// What a claim must know of an occurrence before it chooses: not the payload.
	DueIndex        = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "", table.Show("queue_key number trigger_id phase at attempt priority order_key"))
	FirstOfOrder    = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id order_key phase", "", table.Show("queue_key number trigger_id order_key phase at"))
	LockEntryIfFree = table.NewQuery(schema.OccurrenceTable, "queue_key number", "", table.Locked, table.SkipLocked, table.Show("queue_key number trigger_id phase at priority order_key event_store wake_at limit_key due_at acts"))
	MoveEntry       = table.Setting(&schema.OccurrenceTable.Table, "trigger_id phase at order_key event_store wake_at")
)

// StoppingOfTrigger finds the jobs of a trigger that were cancelled while they ran. Such a job holds its order key and
// its place among the leases. Until its worker gives them back, its column at is the end of the lease, and so later
// than ended_at. The due index finds such rows without reading other cancelled ones.
var StoppingOfTrigger = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "at", table.Show("queue_key number trigger_id phase at order_key worker ended_at acts"))

// A JobKey is the primary key of an occurrence.
type JobKey struct {
	Queue  int64
	Number uint64
}

// Address returns the key as a short text. The record of a call has that of its job.
func (k JobKey) Address() string { return fmt.Sprintf("%d/%d", k.Queue, k.Number) }

// ParseAddress is the inverse of [JobKey.Address].
func ParseAddress(address string) (k JobKey, isValid bool) {
	_, err := fmt.Sscanf(address, "%d/%d", &k.Queue, &k.Number)
	return k, err == nil
}

// KeyOf returns the primary key of a row.
func KeyOf(row schema.OccurrenceRow) JobKey { return JobKey{row.Queue, row.Number} }

// Unfinished are the phases from which occurrences are claimed.
var Unfinished = []schema.Phase{schema.Ready, schema.Delayed, schema.Leased}

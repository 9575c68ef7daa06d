package jobqueue

import (
	"cmp"
	"context"
	"fmt"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A JobKey is the primary key of an occurrence.
type JobKey struct {
	Queue  int64
	Number uint64
}

// KeyOf returns the primary key of a row.
func KeyOf(row schema.OccurrenceRow) JobKey { return JobKey{row.Queue, row.Number} }

// Address returns the key as a short text. The record of a call has that of its job.
func (k JobKey) Address() string { return fmt.Sprintf("%d/%d", k.Queue, k.Number) }

// ParseAddress is the inverse of [JobKey.Address].
func ParseAddress(address string) (k JobKey, isValid bool) {
	_, err := fmt.Sscanf(address, "%d/%d", &k.Queue, &k.Number)
	return k, err == nil
}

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

// ReadTriggersOf returns the triggers of some queues.
func ReadTriggersOf(ctx context.Context, db driver.Reader, queues []schema.QueueRow) ([]schema.QueueTriggerRow, error) {
	read := table.Find(QueueTriggersOf)
	for _, queue := range queues {
		read.Add(schema.QueueTriggerRow{Queue: queue.Key})
	}
	if err := db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	return read.Rows(), nil
}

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

// CandidateColumns are what a claim must know of a job before it chooses: not the payload.
const CandidateColumns = "queue_key number trigger_id phase at attempt priority order_key acts limit_key due_at"

// WakeColumns are what a scan of the wake index reads of a job.
const WakeColumns = "queue_key number trigger_id phase at priority ended_at event_store wake_at"

// The queries that claims and their sweeps share.
var (
	DueAfter          = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "at number", table.Show(CandidateColumns))
	WakesAfter        = table.NewQuery(schema.OccurrenceTable, "event_store", "wake_at trigger_id queue_key number", table.Show(WakeColumns))
	LockTriggerIfFree = table.With(LockQueueTrigger, table.SkipLocked)
	LockJobIfFree     = table.NewQuery(schema.OccurrenceTable, "queue_key number", "", table.Locked, table.SkipLocked)
)

// Unfinished are the phases from which occurrences are claimed.
var Unfinished = []schema.Phase{schema.Ready, schema.Delayed, schema.Leased}

// PhasesOf are the phases of each state, in the order in which a list has them.
var PhasesOf = map[occurrence.State][]schema.Phase{
	occurrence.Waiting: {schema.Ready, schema.Delayed}, occurrence.InProgress: {schema.Leased}, occurrence.Quarantined: {schema.Quarantined},
	occurrence.Completed: {schema.Completed, schema.Completed + schema.Pruned}, occurrence.Cancelled: {schema.Cancelled, schema.Cancelled + schema.Pruned},
}

// JobsInPhase finds the entries of the due index of one trigger and phase.
var JobsInPhase = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "", table.Show("queue_key trigger_id phase at"))

// WorkersInPhase is [JobsInPhase] with the numbers and the workers of the jobs.
var WorkersInPhase = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "", table.Show("queue_key number at worker"))

// These queries find the places of jobs: their queues and numbers.
var (
	PlaceByID   = table.NewQuery(schema.IDTable, "queue_key occurrence_id", "", table.Show("queue_key occurrence_id number"))
	PlacesAfter = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "at number", table.Show("queue_key number trigger_id phase at"))
)

// PlacesOf returns the look-ups for the jobs that some ids belong to.
func PlacesOf(ids []schema.IDRow) []schema.OccurrenceRow {
	places := make([]schema.OccurrenceRow, len(ids))
	for i, row := range ids {
		places[i] = schema.OccurrenceRowAt(row.Queue, row.Number)
	}
	return places
}

// CompareRecording orders the jobs of all queues. Unlike the due index, it does not change when a job is tried again.
func CompareRecording(a, b schema.OccurrenceRow) int {
	return cmp.Or(cmp.Compare(a.Number, b.Number), cmp.Compare(a.Queue, b.Queue))
}

package engine

import (
	"encoding/json"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
)

// The occurrences of a queue begin with its key. They are numbered in the order in which they were
// recorded. The index agenda has all that a claim needs: it is ordered by trigger, phase and at.
type (
	queueRow struct {
		Key int64
		countersign.Scope
	}
	laneRow struct { // a trigger in a queue
		Queue   int64
		Trigger string
		occurrence.Settings
		Leases int // at least as many as there are: see claim.readLimits
	}
	occurrenceRow struct {
		Queue int64
		queuerules.Item
		phase phase
		at    int64
		acts  []byte // RetriedBy and CancelledBy, in JSON
	}
	phase int64

	// An idRow has what a repeated record is compared with. Only erasure changes it, so it has a table of its own: its index
	// would make each change of an occurrence a third more expensive.
	idRow struct {
		Queue  int64
		ID     [32]byte
		Number uint64
		Sum    [32]byte // of the payload's canonical form
		Kind   string
	}
)

// The phases of an occurrence. at is what its occurrences are ordered by.
const (
	ready       phase = 1  // at is the negative priority
	delayed     phase = 2  // at is the time when it is due
	leased      phase = 3  // at is the time when the lease ends
	completed   phase = 4  // at is the time when it ended, also for the next ones
	quarantined phase = 5  //
	cancelled   phase = 6  // but see heldPlaces
	pruned      phase = 10 // is added to completed and cancelled
)

var (
	queueTable = newTable("queues", "queue_key | event_store application namespace", func(r *queueRow) []any {
		return []any{&r.Key, &r.EventStore, &r.Application, &r.Namespace}
	}, index{name: "queues_scope", columns: "event_store application namespace", unique: true})
	laneTable = newTable("queue_triggers", "queue_key trigger_id | attempt_limit live_leases leases paused_by? paused_reason? paused_at?", func(r *laneRow) []any {
		return []any{&r.Queue, &r.Trigger, &r.AttemptLimit, &r.LiveLeases, &r.Leases, &r.Paused.Operator, &r.Paused.Reason, &r.Paused.At}
	})
	occurrenceTable = newTable("occurrences", "queue_key number | trigger_id phase at attempt priority order_key? idempotency_id kind payload revision "+
		"recorded_at not_before? due_at? epoch worker? failed postponed last_error? ended_at? acts? cause? trace?", func(r *occurrenceRow) []any {
		return []any{
			&r.Queue, &r.Number, &r.Trigger, (*int64)(&r.phase), &r.at, &r.Attempt, &r.Priority, &r.OrderKey, &r.IdempotencyID, (*string)(&r.Kind), &r.Payload, &r.Revision,
			&r.RecordedAt, &r.NotBefore, &r.DueAt, &r.Epoch, &r.Worker, &r.Failed, &r.Postponed, &r.LastError, &r.EndedAt, &r.acts, (*string)(&r.Cause), &r.Trace,
		}
	}, index{name: "occurrences_agenda", columns: "queue_key trigger_id phase at number"},
		index{name: "occurrences_order", columns: "queue_key trigger_id order_key phase number", without: "ended_at"})
	idTable = newTable("occurrence_ids", "queue_key occurrence_id | number payload_sum kind", func(r *idRow) []any {
		return []any{&r.Queue, &r.ID, &r.Number, &r.Sum, &r.Kind}
	})

	queueByScope       = queueTable.query("event_store application namespace", "")
	queuesIn           = queueTable.query("event_store", "")
	laneByTrigger      = laneTable.query("queue_key trigger_id", "")
	lockLane           = laneByTrigger.locked()
	lanesOf            = laneTable.query("queue_key", "")
	idsOf              = idTable.query("queue_key", "")
	numberByID         = idTable.query("queue_key occurrence_id", "")
	occurrenceNames    = occurrenceAt.show("queue_key number trigger_id idempotency_id")
	occurrenceAt       = occurrenceTable.query("queue_key number", "")
	lockOccurrence     = occurrenceAt.locked().show("queue_key number trigger_id phase at attempt priority order_key idempotency_id due_at epoch worker failed postponed last_error ended_at acts")
	lastOccurrence     = occurrenceTable.query("queue_key", "").descending().show("queue_key number")
	moveOccurrence     = occurrenceTable.setting("trigger_id phase at attempt order_key due_at epoch worker failed postponed last_error ended_at acts")
	completeOccurrence = occurrenceTable.setting("trigger_id phase at order_key ended_at") // a completion changes no other columns
)

// An acts has what operators have done with an occurrence. It is stored as JSON, because few have any.
type acts struct {
	Retried, Cancelled occurrence.Act
	KeyErased          bool `json:",omitzero"` // it was erased while it held an order key
}

// newOccurrenceRow returns the row of an item as it is now.
func newOccurrenceRow(queue int64, i queuerules.Item, now time.Time) occurrenceRow {
	r := occurrenceRow{Queue: queue, Item: i}
	switch i.State {
	case occurrence.Waiting:
		if r.phase, r.at = delayed, i.DueAt.UnixMicro(); !i.DueAt.After(now) {
			r.phase, r.at = ready, -int64(i.Priority)
		}
	case occurrence.InProgress:
		r.phase, r.at = leased, i.LeaseUntil.UnixMicro()
	case occurrence.Completed:
		r.phase, r.at = completed, i.EndedAt.UnixMicro()
	case occurrence.Quarantined:
		r.phase, r.at = quarantined, i.EndedAt.UnixMicro()
	case occurrence.Cancelled:
		r.phase, r.at = cancelled, i.EndedAt.UnixMicro()
		if !i.HeldUntil.IsZero() {
			r.at = i.HeldUntil.UnixMicro()
		}
	}
	if done := (acts{Retried: i.RetriedBy, Cancelled: i.CancelledBy}); done != (acts{}) {
		r.acts, _ = json.Marshal(done) // texts and times can always be encoded
	}
	return r
}

// item returns the item of a row.
func (r occurrenceRow) item(scope countersign.Scope) queuerules.Item {
	i := r.Item
	i.Scope, i.ID = scope, occurrence.ID(scope, i.Trigger, i.IdempotencyID)
	switch r.phase {
	case ready, delayed:
		i.State = occurrence.Waiting
	case leased:
		i.State, i.LeaseUntil = occurrence.InProgress, time.UnixMicro(r.at).UTC()
	case completed, completed + pruned:
		i.State = occurrence.Completed
	case quarantined:
		i.State = occurrence.Quarantined
	default:
		i.State = occurrence.Cancelled
	}
	if r.isHeld() {
		i.HeldUntil = time.UnixMicro(r.at).UTC()
	}
	if len(r.acts) > 0 {
		known := r.decodeActs()
		i.RetriedBy, i.CancelledBy = known.Retried, known.Cancelled
	}
	return i
}

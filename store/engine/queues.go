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
	queueTable = newTable("queues", func(r *queueRow) []tableColumn {
		return []tableColumn{
			keyColumn("queue_key", &r.Key),
			requiredColumn("event_store", &r.EventStore),
			requiredColumn("application", &r.Application),
			requiredColumn("namespace", &r.Namespace),
		}
	},
		index{name: "queues_scope", columns: "event_store application namespace", unique: true})
	laneTable = newTable("queue_triggers", func(r *laneRow) []tableColumn {
		return []tableColumn{
			keyColumn("queue_key", &r.Queue),
			keyColumn("trigger_id", &r.Trigger),
			requiredColumn("attempt_limit", &r.AttemptLimit),
			requiredColumn("live_leases", &r.LiveLeases),
			requiredColumn("leases", &r.Leases),
			optionalColumn("paused_by", &r.Paused.Operator),
			optionalColumn("paused_reason", &r.Paused.Reason),
			optionalColumn("paused_at", &r.Paused.At),
		}
	})
	occurrenceTable = newTable("occurrences", func(r *occurrenceRow) []tableColumn {
		return []tableColumn{
			keyColumn("queue_key", &r.Queue),
			keyColumn("number", &r.Number),
			requiredColumn("trigger_id", &r.Trigger),
			requiredColumn("phase", (*int64)(&r.phase)),
			requiredColumn("at", &r.at),
			requiredColumn("attempt", &r.Attempt),
			requiredColumn("priority", &r.Priority),
			optionalColumn("order_key", &r.OrderKey),
			requiredColumn("idempotency_id", &r.IdempotencyID),
			requiredColumn("kind", (*string)(&r.Kind)),
			requiredColumn("payload", &r.Payload),
			requiredColumn("revision", &r.Revision),
			requiredColumn("recorded_at", &r.RecordedAt),
			optionalColumn("not_before", &r.NotBefore),
			optionalColumn("due_at", &r.DueAt),
			requiredColumn("epoch", &r.Epoch),
			optionalColumn("worker", &r.Worker),
			requiredColumn("failed", &r.Failed),
			requiredColumn("postponed", &r.Postponed),
			optionalColumn("last_error", &r.LastError),
			optionalColumn("ended_at", &r.EndedAt),
			optionalColumn("acts", &r.acts),
			optionalColumn("cause", (*string)(&r.Cause)),
			optionalColumn("trace", &r.Trace),
		}
	},
		index{name: "occurrences_agenda", columns: "queue_key trigger_id phase at number"},
		index{name: "occurrences_order", columns: "queue_key trigger_id order_key phase number", without: "ended_at"})
	idTable = newTable("occurrence_ids", func(r *idRow) []tableColumn {
		return []tableColumn{
			keyColumn("queue_key", &r.Queue),
			keyColumn("occurrence_id", &r.ID),
			requiredColumn("number", &r.Number),
			requiredColumn("payload_sum", &r.Sum),
			requiredColumn("kind", &r.Kind),
		}
	})

	queueByScope       = queueTable.query("event_store application namespace", "")
	queuesIn           = queueTable.query("event_store", "")
	laneByTrigger      = laneTable.query("queue_key trigger_id", "")
	lockLane           = laneByTrigger.locked()
	lanesOf            = laneTable.query("queue_key", "")
	idsOf              = idTable.query("queue_key", "")
	numberByID         = idTable.query("queue_key occurrence_id", "")
	occurrenceNames    = occurrenceAt.show("queue_key number trigger_id idempotency_id")
	occurrenceAt       = occurrenceTable.query("queue_key number", "").confirmed()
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

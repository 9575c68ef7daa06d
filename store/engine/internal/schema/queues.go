package schema

import (
	"cmp"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// The occurrences of a queue begin with its key. They are numbered in the order in which they were
// recorded. The index agenda has all that a claim needs: it is ordered by trigger, phase and at.
type (
	QueueRow struct {
		Key int64
		countersign.Scope
	}
	QueueTriggerRow struct { // a trigger in a queue
		Queue   int64
		Trigger string
		occurrence.Settings
		Leases int // at least as many as there are: see claim.readLimits
	}
)

var (
	QueueTable = table.New("queues", func(r *QueueRow) []table.Column {
		return []table.Column{
			table.Key("queue_key", &r.Key),
			table.Required("event_store", &r.EventStore),
			table.Required("application", &r.Application),
			table.Required("namespace", &r.Namespace),
		}
	},
		table.Index{Name: "queues_scope", Columns: "event_store application namespace", Unique: true})
	QueueTriggerTable = table.New("queue_triggers", func(r *QueueTriggerRow) []table.Column {
		return []table.Column{
			table.Key("queue_key", &r.Queue),
			table.Key("trigger_id", &r.Trigger),
			table.Required("attempt_limit", &r.AttemptLimit),
			table.Required("live_leases", &r.LiveLeases),
			table.Required("leases", &r.Leases),
			table.Optional("paused_by", &r.Paused.Operator),
			table.Optional("paused_reason", &r.Paused.Reason),
			table.Optional("paused_at", &r.Paused.At),
		}
	})

	QueueByScope = QueueTable.Query("event_store application namespace", "")
)

// A place in the agenda: a trigger in a queue.
type QueueTriggerKey struct {
	Queue   int64
	Trigger string
}

func (k QueueTriggerKey) Compare(other QueueTriggerKey) int {
	return cmp.Or(cmp.Compare(k.Queue, other.Queue), cmp.Compare(k.Trigger, other.Trigger))
}

func (r QueueTriggerRow) Key() QueueTriggerKey { return QueueTriggerKey{r.Queue, r.Trigger} }

// In returns the look-up for the trigger's occurrences in a phase.
func (r QueueTriggerRow) In(p Phase) OccurrenceRow {
	return OccurrenceRow{Queue: r.Queue, Item: ItemOf(r.Trigger), Phase: p}
}

// HeldAt returns the look-up of jobs.heldPlaces for a trigger.
func (r QueueTriggerRow) HeldAt(now time.Time) OccurrenceRow {
	row := r.In(Cancelled)
	row.At = now.UnixMicro()
	return row
}

package schema

import (
	"strings"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store/engine/internal/table"
)

type (
	// A QueueEntry is the part of an owner's row by which relays find the owner, and lease it. Whoever changes which
	// effect is the owner's first queued one must call [QueueEntry.Route], under the lock of that row.
	QueueEntry struct {
		// DueKind is [DueKindOf] the first queued effect. It is "" if a relay could publish nothing, and the row is
		// then not in the index owners_due.
		DueKind string
		// Lease has a time whenever DueKind is set. Its Kind is not stored.
		Lease relayrules.OwnerLease
		// HeldAt is the position of the parked message that holds its key, or 0. Later messages wait for it.
		HeldAt uint64
	}
	// A TimerRow says when a delayed effect must be queued. It exists for as long as the effect is delayed.
	TimerRow struct {
		Kind   string
		At     int64
		Owner  int64
		Effect string
	}
	// A ParkedRow says why an effect was parked, and who has resolved that. See also [ParkedRow.IsRejection].
	ParkedRow struct {
		Owner      int64
		Effect     string
		ParkedAt   time.Time
		Error      string
		Operator   string
		Reason     string
		ResolvedAt time.Time
	}
)

// QueueColumns are the columns of a [QueueEntry].
const QueueColumns = "due_kind due_at epoch relay effect_id attempts last_error given through held_at"

// QueueEntryStart is the position of the first of them in [OwnerTable]. An optimistic commit compares no later column.
var QueueEntryStart = table.Positions(&OwnerTable.Table, QueueColumns)[0]

// kindPrefix begins each stored kind. An effect can have the kind "", which would be stored as no value.
const kindPrefix = ":"

// BehindDueKinds is greater than each [QueueEntry].DueKind.
const BehindDueKinds = ";"

// DueKindOf returns [QueueEntry].DueKind for a kind of effects.
func DueKindOf(kind string) string { return kindPrefix + kind }

// Kind returns the kind of the first queued effect.
func (q QueueEntry) Kind() string { return strings.TrimPrefix(q.DueKind, kindPrefix) }

// IsHeld reports whether a queued effect waits for a parked message.
func (q QueueEntry) IsHeld(e durable.Effect) bool { return q.HeldAt != 0 && e.AcceptedAt > q.HeldAt }

// Release ends the hold of an effect that is no longer parked, if it has one.
func (q *QueueEntry) Release(e durable.Effect) {
	if q.HeldAt == e.AcceptedAt {
		q.HeldAt = 0
	}
}

// Route lets the relays for the kind of the first queued effect find the owner. first is the zero value if there is
// none. A lease or a delay stays as it is. Route reports whether relays should be woken.
func (q *QueueEntry) Route(first durable.Effect, now time.Time) (wakesRelays bool) {
	before := q.DueKind
	if first.ID == "" || q.IsHeld(first) {
		q.DueKind = ""
		if before != "" && !q.Lease.At.After(now) { // an optimistic commit would keep that time
			q.Lease.At = time.Time{}
		}
		return false
	}
	q.DueKind = DueKindOf(first.Kind)
	if before == "" && !q.Lease.At.After(now) {
		q.Lease.At = now
	}
	return q.DueKind != before
}

// IsDue reports whether a relay can claim the owner. Only leases and delays wait for their time, because the clock of
// a commit can be a little ahead of the relay's.
func (q QueueEntry) IsDue(now time.Time) bool {
	isWaiting := q.Lease.Relay != "" || q.Lease.Attempts > 0 || q.Lease.LastError != ""
	return q.DueKind != "" && (!isWaiting || !q.Lease.At.After(now))
}

// IsLeased reports whether a relay holds the owner.
func (q QueueEntry) IsLeased(now time.Time) bool { return q.Lease.Relay != "" && q.Lease.At.After(now) }

// IsDelayed reports whether relays leave the owner alone after a failure.
func (q QueueEntry) IsDelayed(now time.Time) bool {
	return q.Lease.Relay == "" && q.Lease.At.After(now) && !q.IsDue(now)
}

// TimerOf returns the row for an effect with a time of its own.
func TimerOf(owner int64, e durable.Effect) TimerRow {
	return TimerRow{Kind: e.Kind, At: e.NotBefore.UnixMicro(), Owner: owner, Effect: e.ID}
}

// IsRejection reports whether the row only keeps the reason why a receiver has rejected the effect.
func (r ParkedRow) IsRejection() bool { return r.ResolvedAt.Equal(r.ParkedAt) }

// The tables of relays.
var (
	TimerTable = table.New("timers", timerColumns, table.Index{Name: "timers_at", Columns: "at kind owner_key effect_id"})

	ParkedTable = table.New("parked_effects", func(r *ParkedRow) []table.Column {
		return []table.Column{
			table.Key("owner_key", &r.Owner),
			table.Key("effect_id", &r.Effect).Max(idBytes),
			table.Required("parked_at", &r.ParkedAt),
			table.Required("last_error", &r.Error).Max(relay.MaxErrorBytes),
			table.Optional("operator", &r.Operator).Max(idBytes),
			table.Optional("reason", &r.Reason).Max(relay.MaxErrorBytes),
			table.Optional("resolved_at", &r.ResolvedAt),
		}
	},
		table.Index{Name: "parked_effects_at", Columns: "parked_at owner_key effect_id", Without: "resolved_at"})
)

func timerColumns(r *TimerRow) []table.Column {
	return []table.Column{
		table.Key("kind", &r.Kind).Max(idBytes),
		table.Key("at", &r.At),
		table.Key("owner_key", &r.Owner),
		table.Key("effect_id", &r.Effect).Max(idBytes),
	}
}

// A FormerLeaseRow is the lease of an owner, as formats 1 to 7 have stored it.
type FormerLeaseRow struct {
	Owner int64
	relayrules.OwnerLease
}

// The tables by which the relays of formats 1 to 7 have found their work. They are not among the [Tables]: only the
// backfill and imports read them, and nothing is added to them.
var (
	FormerMarkTable = table.New("relay_marks", timerColumns,
		table.Index{Name: "relay_marks_at", Columns: "at kind owner_key effect_id"})

	FormerLeaseTable = table.New("relay_leases", func(r *FormerLeaseRow) []table.Column {
		return []table.Column{
			table.Key("owner_key", &r.Owner),
			table.Required("kind", &r.Kind).Max(idBytes),
			table.Optional("at", &r.At),
			table.Required("epoch", &r.Epoch),
			table.Optional("relay", &r.Relay).Max(idBytes),
			table.Optional("effect_id", &r.EffectID).Max(idBytes),
			table.Required("attempts", &r.Attempts),
			table.Optional("last_error", &r.LastError).Max(relay.MaxErrorBytes),
			table.Required("given", &r.Given),
			table.Required("through", &r.Through),
		}
	},
		table.Index{Name: "relay_leases_kind", Columns: "kind at owner_key"},
		table.Index{Name: "relay_leases_at", Columns: "at owner_key"})
)

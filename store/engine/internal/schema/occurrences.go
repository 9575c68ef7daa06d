package schema

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"math"
	"strconv"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/failurelog"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/engine/internal/table"
)

type (
	// An OccurrenceRow is one job.
	OccurrenceRow struct {
		Queue int64
		queuerules.Item
		Phase Phase
		At    int64
		Acts  []byte // [OccurrenceActs], in JSON
		Wake  Wake

		// TraceAndMeta is the column trace: see [telemetry.JoinMeta]. [OccurrenceRow.ToItem] fills the item's two
		// fields from it.
		TraceAndMeta string
	}

	// A Phase is the state of a job as the due index has it.
	Phase int64

	// An IDRow has what a repeated record is compared with. Only erasure changes it, so it has a table of its own: its index
	// would make each change of an occurrence a third more expensive.
	IDRow struct {
		Queue  int64
		ID     [32]byte
		Number uint64
		Sum    [32]byte // of the payload's canonical form
		Kind   string

		IsGenerated bool // nobody can record the id again, so pruning deletes both rows of the job
	}
)

// The phases of an occurrence. "The states of a job" in ARCHITECTURE.md has their transitions, and what the column at holds in each.
const (
	Ready       Phase = 1
	Delayed     Phase = 2
	Leased      Phase = 3
	Completed   Phase = 4
	Quarantined Phase = 5
	Cancelled   Phase = 6
	Pruned      Phase = 10 // is added to completed and cancelled
)

// KeepsFailures reports whether the jobs of a phase have the errors of their recent attempts.
//
// An error can quote a payload, and pruning and erasure keep the column acts of a job that is completed or cancelled.
// So such a job must not have them.
func (p Phase) KeepsFailures() bool { return p < Completed || p == Quarantined }

// The tables and common queries of jobs. The due index is stored as occurrences_agenda.
var (
	OccurrenceTable = table.New("occurrences", func(r *OccurrenceRow) []table.Column {
		return []table.Column{
			table.Key("queue_key", &r.Queue),
			table.Key("number", &r.Number),
			table.Required("trigger_id", &r.Trigger).Max(idBytes),
			table.Required("phase", (*int64)(&r.Phase)),
			table.Required("at", &r.At),
			table.Required("attempt", &r.Attempt),
			table.Required("priority", &r.Priority),
			table.Optional("order_key", &r.OrderKey).Max(idBytes),
			table.Required("idempotency_id", &r.IdempotencyID).Max(idBytes),
			table.Required("kind", (*string)(&r.Kind)).Max(wordBytes),
			table.Required("payload", &r.Payload).Max(occurrence.MaxPayloadBytes),
			table.Required("revision", &r.Revision),
			table.Required("recorded_at", &r.RecordedAt),
			table.Optional("not_before", &r.NotBefore),
			table.Optional("due_at", &r.DueAt),
			table.Required("epoch", &r.Epoch),
			table.Optional("worker", &r.Worker).Max(idBytes),
			table.Required("failed", &r.Failed),
			table.Required("postponed", &r.Postponed),
			table.Optional("last_error", &r.LastError).Max(occurrence.MaxErrorBytes),
			table.Optional("ended_at", &r.EndedAt),
			table.Optional("acts", &r.Acts),
			table.Optional("cause", (*string)(&r.Cause)),
			table.Optional("trace", &r.TraceAndMeta).Max(countersign.MaxTraceBytes),
			table.Optional("event_store", &r.Wake.EventStore).Max(idBytes),
			table.Optional("wake_at", &r.Wake.At),
			table.Optional("unique_key", &r.UniqueKey).Max(idBytes),
			table.Optional("given_up_at", &r.GivenUpAt),
			table.Optional("limit_key", &r.LimitKey).Max(idBytes),
		}
	},
		table.Index{Name: "occurrences_agenda", Columns: "queue_key trigger_id phase at number"},
		table.Index{Name: "occurrences_order", Columns: "queue_key trigger_id order_key phase number", Without: "ended_at"},
		table.Index{Name: "occurrences_wake", Columns: "event_store wake_at trigger_id queue_key number"})
	IDTable = table.New("occurrence_ids", func(r *IDRow) []table.Column {
		return []table.Column{
			table.Key("queue_key", &r.Queue),
			table.Key("occurrence_id", &r.ID),
			table.Required("number", &r.Number),
			table.Required("payload_sum", &r.Sum),
			table.Required("kind", &r.Kind).Max(wordBytes),
			table.Optional("is_generated", &r.IsGenerated),
		}
	})
	OccurrenceNames = table.With(OccurrenceAt, table.Show("queue_key number trigger_id idempotency_id"))
	OccurrenceAt    = table.NewQuery(OccurrenceTable, "queue_key number", "", table.Confirmed)
)

// NewIDRow returns the row for the id of a new job that has its number.
func NewIDRow(queue int64, i *queuerules.Item) IDRow {
	return IDRow{Queue: queue, ID: IDOf(i.ID), Number: i.Number, Sum: i.Sum, Kind: string(i.Kind), IsGenerated: i.HasGeneratedID}
}

// NewOccurrenceRow returns the row of an item as it is now.
func NewOccurrenceRow(queue int64, i queuerules.Item, now time.Time) OccurrenceRow {
	r := OccurrenceRow{Queue: queue, Item: i, TraceAndMeta: telemetry.JoinMeta(i.Trace, i.Meta)}
	switch i.State {
	case occurrence.Waiting:
		r.Phase = Delayed
		r.At = i.DueAt.UnixMicro()
		if !i.DueAt.After(now) {
			r.Phase = Ready
		}
	case occurrence.InProgress:
		r.Phase = Leased
		r.At = i.LeaseUntil.UnixMicro()
	case occurrence.Completed:
		r.Phase = Completed
		r.At = i.EndedAt.UnixMicro()
	case occurrence.Quarantined:
		r.Phase = Quarantined
		r.At = i.EndedAt.UnixMicro()
	case occurrence.Cancelled:
		r.Phase = Cancelled
		r.At = i.EndedAt.UnixMicro()
		if !i.HeldUntil.IsZero() {
			r.At = i.HeldUntil.UnixMicro()
		}
	}
	done := OccurrenceActs{Retried: i.RetriedBy, Cancelled: i.CancelledBy, Uncounted: i.UncountedAttempts, HeldSince: i.HeldSince, WaitsFor: i.WaitsFor}
	done.FirstRecordedAt = i.FirstRecordedAt
	done.Wait = jobwait.Wait(i.WaitReason)
	done.EarlierAttempts = i.EarlierAttempts
	done.IsStopped = i.IsStopped && i.State == occurrence.Quarantined
	done.IsRequeued = i.IsRequeued && i.State == occurrence.Waiting
	if r.Phase == Leased && !i.ClaimedAt.IsZero() {
		done.ClaimedAt = i.ClaimedAt.UnixMicro()
	}
	if r.Phase == Leased {
		done.HasPlaces = i.HasPlaces
		done.IsVoided = i.IsVoided
	}
	if r.Phase.KeepsFailures() {
		done.FailingSince = i.FailingSince
		done.Failures = i.Failures
	}
	r.Acts = done.encode()
	if r.Phase == Ready {
		r.At = r.ReadyAt()
	}
	r.SetWake(i.Scope.EventStore)
	return r
}

// ToItem returns the item of a row.
func (r OccurrenceRow) ToItem(scope countersign.Scope) queuerules.Item {
	i := r.Item
	i.Scope = scope
	i.Trace, i.Meta = telemetry.SplitMeta(r.TraceAndMeta)
	i.ID = occurrence.ID(scope, i.Trigger, i.IdempotencyID)
	switch r.Phase {
	case Ready, Delayed:
		i.State = occurrence.Waiting
	case Leased:
		i.State = occurrence.InProgress
		i.LeaseUntil = time.UnixMicro(r.At).UTC()
	case Completed, Completed + Pruned:
		i.State = occurrence.Completed
	case Quarantined:
		i.State = occurrence.Quarantined
	default:
		i.State = occurrence.Cancelled
	}
	if r.IsStopping() {
		i.HeldUntil = time.UnixMicro(r.At).UTC()
	}
	if len(r.Acts) > 0 {
		known := r.DecodeActs()
		i.RetriedBy = known.Retried
		i.CancelledBy = known.Cancelled
		i.UncountedAttempts = known.Uncounted
		i.EarlierAttempts = known.EarlierAttempts
		i.IsStopped = known.IsStopped
		if r.Phase == Leased && known.ClaimedAt != 0 {
			i.ClaimedAt = time.UnixMicro(known.ClaimedAt).UTC()
		}
		if r.Phase == Leased {
			i.HasPlaces = known.HasPlaces
			i.IsVoided = known.IsVoided
		}
		if r.Phase.KeepsFailures() {
			i.FailingSince = known.FailingSince
			i.Failures = known.Failures
		}
		if r.Phase < Completed {
			i.HeldSince = known.HeldSince
		}
		if i.State == occurrence.Waiting {
			i.WaitsFor = known.WaitsFor
			i.IsRequeued = known.IsRequeued
			i.WaitReason = string(known.Wait)
			i.FirstRecordedAt = known.FirstRecordedAt
		}
	}
	return i
}

// CountedAttempts returns the attempts that count against the limit. It needs the columns attempt and acts.
func (r *OccurrenceRow) CountedAttempts() int {
	if len(r.Acts) == 0 {
		return r.Attempt
	}
	return r.Attempt - r.DecodeActs().Uncounted
}

// CanRunAgain reports whether the job is neither completed nor cancelled.
func (r *OccurrenceRow) CanRunAgain() bool { return r.Phase < Completed || r.Phase == Quarantined }

// IsStopping reports whether the job was cancelled while it ran, and was not given back.
func (r *OccurrenceRow) IsStopping() bool {
	return r.Phase == Cancelled && !r.EndedAt.IsZero() && r.At > r.EndedAt.UnixMicro()
}

// BlockedOffset is added to the column at of a blocked job. It is far above every priority.
const BlockedOffset = 1 << 40

// IsBlocked reports whether a ready job was moved out of the way of claims, because an earlier job with its order key is unfinished.
// It comes after all other ready jobs in the due index.
func (r *OccurrenceRow) IsBlocked() bool { return r.Phase == Ready && r.At > BlockedOffset/2 }

// SetReady makes a waiting job ready, and says whether it is blocked. It needs the columns of [OccurrenceRow.ReadyAt].
func (r *OccurrenceRow) SetReady(eventStore string, isBlocked bool) {
	r.Phase = Ready
	r.At = r.ReadyAt()
	if isBlocked {
		r.At = BlockedOffset - int64(r.Priority)
	}
	r.SetWake(eventStore)
}

// OccurrenceRowAt returns the look-up of an occurrence by its primary key.
func OccurrenceRowAt(queue int64, number uint64) OccurrenceRow {
	return OccurrenceRow{Queue: queue, Item: queuerules.Item{Occurrence: occurrence.Occurrence{Number: number}}}
}

// IDOf returns an occurrence's id as it is stored.
func IDOf(id string) (b [32]byte) {
	_, _ = hex.Decode(b[:], []byte(id)) // it is one of ours
	return b
}

// A DueIndexEntry tells whether an occurrence has changed since a claim has read the due index.
type DueIndexEntry struct {
	Phase   Phase
	at      int64
	attempt int
}

// Entry returns the row's entry in the due index.
func (r *OccurrenceRow) Entry() DueIndexEntry {
	return DueIndexEntry{r.Phase, r.At, r.CountedAttempts()}
}

// IsInSlot is [OccurrenceRow.IsInSlot].
func (e DueIndexEntry) IsInSlot() bool { return e.Phase == Ready && isSlot(e.at) }

// QueueTrigger returns the key of the row's trigger.
func (r *OccurrenceRow) QueueTrigger() QueueTriggerKey { return QueueTriggerKey{r.Queue, r.Trigger} }

// ItemOf returns an item with nothing but a trigger, for look-ups.
func ItemOf(trigger string) queuerules.Item {
	return queuerules.Item{Occurrence: occurrence.Occurrence{Trigger: trigger}}
}

const numberShift = 10

// NumberAt returns the least number that a job gets at a time.
func NumberAt(t time.Time) uint64 {
	return uint64(min(max(t.UnixMicro(), 0), math.MaxInt64>>numberShift)) << numberShift
}

// TimeOfNumber returns about when the job with a number was recorded.
func TimeOfNumber(number uint64) time.Time {
	return time.UnixMicro(int64(number >> numberShift)) //nolint:gosec // the shift makes it fit
}

// An OccurrenceActs has what operators have done with an occurrence, and other fields that few jobs have at a time. It is stored as JSON.
//
// A new field needs no migration, unlike a column of its own.
type OccurrenceActs struct {
	Retried, Cancelled occurrence.Act `json:",omitzero"`
	KeyErased          bool           `json:",omitzero"` // it was erased while it held an order key

	// ClaimedAt is Unix time in µs, and is stored only while the job is leased. An older release leaves it behind in a completed job.
	ClaimedAt       int64 `json:",omitzero"`
	EarlierAttempts int   `json:",omitzero"` // see [occurrence.Occurrence]

	HasPlaces bool `json:",omitzero"` // see [queuerules.Item]
	IsVoided  bool `json:",omitzero"`

	Uncounted int       `json:",omitzero"` // see [occurrence.Occurrence].UncountedAttempts
	HeldSince time.Time `json:",omitzero"` // an older release leaves it behind too
	WaitsFor  string    `json:",omitzero"`

	// These are stored only in some phases: see [Phase.KeepsFailures].
	FailingSince time.Time      `json:",omitzero"`
	Failures     failurelog.Log `json:",omitzero"`

	FirstRecordedAt time.Time    `json:",omitzero"` // see [queuerules.Item]
	Wait            jobwait.Wait `json:",omitzero"` // see [queuerules.Item].WaitReason
	IsRequeued      bool         `json:",omitzero"` // see [queuerules.Item]
	IsStopped       bool         `json:",omitzero"` // see [queuerules.Item]; only while the job is quarantined

	// A pruned flow can't be deleted before its children. Without either of these fields, it is not known how many are still stored.
	Children      int  `json:",omitzero"`
	HasNoChildren bool `json:",omitzero"`
}

// claimPrefix begins the JSON of a job that has nothing but ClaimedAt. Each claim writes such a text, and each completion reads it, so
// both do without reflection.
const claimPrefix = `{"ClaimedAt":`

// encode returns nil for the zero value.
func (a OccurrenceActs) encode() []byte {
	switch a {
	case OccurrenceActs{}:
		return nil
	case OccurrenceActs{ClaimedAt: a.ClaimedAt}:
		text := append(make([]byte, 0, 32), claimPrefix...)
		text = strconv.AppendInt(text, a.ClaimedAt, 10)
		return append(text, '}')
	}
	return failurelog.Marshal(a)
}

// DecodeActs returns what the column acts has.
func (r *OccurrenceRow) DecodeActs() OccurrenceActs {
	if len(r.Acts) == 0 {
		return OccurrenceActs{}
	}
	if claimedAt, isAlone := decodeClaim(r.Acts); isAlone {
		return OccurrenceActs{ClaimedAt: claimedAt}
	}
	var known OccurrenceActs
	_ = json.Unmarshal(r.Acts, &known) // it is as some release has written it
	return known
}

// HasSameActs reports whether the column acts means the same in both rows. The texts can differ, because older releases
// also write empty fields.
func (r *OccurrenceRow) HasSameActs(other *OccurrenceRow) bool {
	return bytes.Equal(r.Acts, other.Acts) || bytes.Equal(r.DecodeActs().encode(), other.DecodeActs().encode())
}

// decodeClaim reads JSON that has nothing but ClaimedAt.
func decodeClaim(text []byte) (claimedAt int64, isAlone bool) {
	rest, hasPrefix := bytes.CutPrefix(text, []byte(claimPrefix))
	digits, isClosed := bytes.CutSuffix(rest, []byte("}"))
	if !hasPrefix || !isClosed {
		return 0, false
	}
	claimedAt, err := strconv.ParseInt(string(digits), 10, 64)
	return claimedAt, err == nil
}

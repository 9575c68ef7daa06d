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
	// An OccurrenceRow is a job as the table occurrences stores it.
	OccurrenceRow struct {
		Queue int64
		queuerules.Item
		Phase Phase
		At    int64  // orders the jobs of one kind and phase in the due index
		Acts  []byte // [OccurrenceActs], in JSON
		Wake  Wake

		// TraceAndMeta is the column trace, which holds both the trace and the metadata: see [telemetry.JoinMeta].
		// [OccurrenceRow.ToItem] splits it again.
		TraceAndMeta string
	}

	// A Phase is a job's state as it is stored. Unlike the API, it tells ready jobs from delayed ones, and marks pruned
	// jobs.
	Phase int64

	// An IDRow leads from a job's id to its number, and has what a repeated record is compared with. Only erasure
	// changes it, so it has a table of its own: as an index of the jobs, it would make each change of a job a third
	// more expensive.
	IDRow struct {
		Queue  int64
		ID     [32]byte
		Number uint64
		Sum    [32]byte // the hash of the payload's canonical form
		Kind   string

		IsGenerated bool // nobody can record the id again, so pruning deletes both rows of the job
	}
)

// The phases of an occurrence. "The states of a job" in ARCHITECTURE.md has their transitions, and what the column at
// holds in each.
const (
	Ready       Phase = 1
	Delayed     Phase = 2
	Leased      Phase = 3
	Completed   Phase = 4
	Quarantined Phase = 5
	Cancelled   Phase = 6
	Pruned      Phase = 10 // is added to completed and cancelled
)

// KeepsFailures reports whether jobs in this phase store the errors of their recent attempts.
//
// Completed and cancelled jobs must not: an error can quote the payload, and pruning and erasure keep their column
// acts.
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

// NewIDRow returns the [IDRow] of a new job. The job must have its number.
func NewIDRow(queue int64, i *queuerules.Item) IDRow {
	return IDRow{Queue: queue, ID: IDOf(i.ID), Number: i.Number, Sum: i.Sum, Kind: string(i.Kind), IsGenerated: i.HasGeneratedID}
}

// NewOccurrenceRow converts a job to its row. now decides whether a waiting job is ready or delayed.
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

// ToItem converts a row to the job that the rules work on. scope is that of the row's queue.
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

// CountedAttempts returns how many of the job's attempts count against the attempt limit. The row must have the columns
// attempt and acts.
func (r *OccurrenceRow) CountedAttempts() int {
	if len(r.Acts) == 0 {
		return r.Attempt
	}
	return r.Attempt - r.DecodeActs().Uncounted
}

// CanRunAgain reports whether the job is neither completed nor cancelled.
func (r *OccurrenceRow) CanRunAgain() bool { return r.Phase < Completed || r.Phase == Quarantined }

// IsStopping reports whether the job was cancelled while it ran, and its worker has not given it back yet.
func (r *OccurrenceRow) IsStopping() bool {
	return r.Phase == Cancelled && !r.EndedAt.IsZero() && r.At > r.EndedAt.UnixMicro()
}

// BlockedOffset is added to the column at of a job that waits for its order key. It is far above every priority, so
// claims don't reach such jobs.
const BlockedOffset = 1 << 40

// IsBlocked reports whether a ready job was moved out of the way of claims, because an earlier job with its order key
// is unfinished. It comes after all other ready jobs in the due index.
func (r *OccurrenceRow) IsBlocked() bool { return r.Phase == Ready && r.At > BlockedOffset/2 }

// SetReady makes a waiting job ready, and blocks it if isBlocked is set. The row must have the columns that
// [OccurrenceRow.ReadyAt] needs.
func (r *OccurrenceRow) SetReady(eventStore string, isBlocked bool) {
	r.Phase = Ready
	r.At = r.ReadyAt()
	if isBlocked {
		r.At = BlockedOffset - int64(r.Priority)
	}
	r.SetWake(eventStore)
}

// OccurrenceRowAt returns a row with only a job's primary key, for a look-up.
func OccurrenceRowAt(queue int64, number uint64) OccurrenceRow {
	return OccurrenceRow{Queue: queue, Item: queuerules.Item{Occurrence: occurrence.Occurrence{Number: number}}}
}

// IDOf converts a job's id from hexadecimal to the 32 bytes that are stored. The id must be valid.
func IDOf(id string) (b [32]byte) {
	_, _ = hex.Decode(b[:], []byte(id)) // it is one of ours
	return b
}

// A DueIndexEntry is a job's position in the due index, with its counted attempts. A claim compares two of them to see
// whether the job has changed since it read the index.
type DueIndexEntry struct {
	Phase   Phase
	at      int64
	attempt int
}

// Entry returns the row's entry in the due index.
func (r *OccurrenceRow) Entry() DueIndexEntry {
	return DueIndexEntry{r.Phase, r.At, r.CountedAttempts()}
}

// IsInSlot reports whether the job is ready and lies in the bucket of a limit key: see [Slot].
func (e DueIndexEntry) IsInSlot() bool { return e.Phase == Ready && isSlot(e.at) }

// QueueTrigger returns the key of the row that the job's kind has in its queue.
func (r *OccurrenceRow) QueueTrigger() QueueTriggerKey { return QueueTriggerKey{r.Queue, r.Trigger} }

// ItemOf returns a job with nothing but its kind, for a look-up.
func ItemOf(trigger string) queuerules.Item {
	return queuerules.Item{Occurrence: occurrence.Occurrence{Trigger: trigger}}
}

// numberShift is how many low bits of a job's number follow its time in µs, so that 1,024 jobs fit into each µs.
const numberShift = 10

// NumberAt returns the lowest number that a job recorded at t can get.
func NumberAt(t time.Time) uint64 {
	return uint64(min(max(t.UnixMicro(), 0), math.MaxInt64>>numberShift)) << numberShift
}

// TimeOfNumber returns about when the job with a number was recorded.
func TimeOfNumber(number uint64) time.Time {
	return time.UnixMicro(int64(number >> numberShift)) //nolint:gosec // the shift makes it fit
}

// OccurrenceActs is the content of a job's column acts, in JSON: what operators have done with the job, and other
// fields that few jobs have at a time. A new field needs no migration, unlike a column of its own.
type OccurrenceActs struct {
	Retried, Cancelled occurrence.Act `json:",omitzero"`
	KeyErased          bool           `json:",omitzero"` // the job was erased while it held an order key

	// ClaimedAt is the time of the claim, in Unix µs. It is stored only while the job is leased, but an older release
	// leaves it behind in a completed job.
	ClaimedAt       int64 `json:",omitzero"`
	EarlierAttempts int   `json:",omitzero"` // see [occurrence.Occurrence]

	HasPlaces bool `json:",omitzero"` // see [queuerules.Item]
	IsVoided  bool `json:",omitzero"`

	Uncounted int       `json:",omitzero"` // see [occurrence.Occurrence].UncountedAttempts
	HeldSince time.Time `json:",omitzero"` // an older release leaves it behind when the job ends
	WaitsFor  string    `json:",omitzero"`

	// These are stored only in some phases: see [Phase.KeepsFailures].
	FailingSince time.Time      `json:",omitzero"`
	Failures     failurelog.Log `json:",omitzero"`

	FirstRecordedAt time.Time    `json:",omitzero"` // see [queuerules.Item]
	Wait            jobwait.Wait `json:",omitzero"` // see [queuerules.Item].WaitReason
	IsRequeued      bool         `json:",omitzero"` // see [queuerules.Item]
	IsStopped       bool         `json:",omitzero"` // see [queuerules.Item]; only while the job is quarantined

	// Children counts the stored children of a pruned flow, which can't be deleted before them. If neither it nor
	// HasNoChildren is set, the count is unknown.
	Children      int  `json:",omitzero"`
	HasNoChildren bool `json:",omitzero"`
}

// claimPrefix begins the JSON of an [OccurrenceActs] that has nothing but ClaimedAt. Each claim writes such a text and
// each completion reads it, so both avoid reflection.
const claimPrefix = `{"ClaimedAt":`

// encode returns the JSON for the column acts, or nil if all fields are zero.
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

// DecodeActs decodes the job's column acts. An empty column gives the zero value.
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

// decodeClaim parses a column acts that has nothing but ClaimedAt. For any other JSON, isAlone is false.
func decodeClaim(text []byte) (claimedAt int64, isAlone bool) {
	rest, hasPrefix := bytes.CutPrefix(text, []byte(claimPrefix))
	digits, isClosed := bytes.CutSuffix(rest, []byte("}"))
	if !hasPrefix || !isClosed {
		return 0, false
	}
	claimedAt, err := strconv.ParseInt(string(digits), 10, 64)
	return claimedAt, err == nil
}

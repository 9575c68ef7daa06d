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
		// At orders the jobs of one kind and state in the index that claims scan. Its meaning depends on the state: for
		// example, it is a delayed job's due time, and the end of a leased job's lease.
		At   int64
		Acts []byte // rarely set fields of the job: an [OccurrenceActs] in JSON
		Wake Wake

		// TraceAndMeta is the column trace, which holds both the job's trace context and its metadata: see
		// [telemetry.JoinMeta]. [OccurrenceRow.ToItem] separates the two again.
		TraceAndMeta string
	}

	// A Phase is a job's state as the database stores it. It is finer than the API's state: a waiting job is either
	// ready (due) or delayed, and a finished job is marked as pruned once its payload is deleted.
	Phase int64

	// An IDRow maps a job's id to the job's primary key: its queue and sequence number. It also has the payload's hash.
	// Enqueuing the same id again is a duplicate if the hash matches, and otherwise a conflict.
	//
	// These rows change only on erasure, so they have a table of their own. An index on the jobs table would make each
	// job update a third more expensive.
	IDRow struct {
		Queue  int64
		ID     [32]byte
		Number uint64
		Sum    [32]byte // the hash of the payload's canonical form
		Kind   string

		// IsGenerated says that this library generated the job's id, so nobody can enqueue that id again. This row is
		// then deleted together with the job, instead of being kept to detect duplicates.
		IsGenerated bool
	}
)

// The states that a job can have in the database. The section "The states of a job" in ARCHITECTURE.md shows the
// transitions between them.
const (
	Ready       Phase = 1
	Delayed     Phase = 2
	Leased      Phase = 3
	Completed   Phase = 4
	Quarantined Phase = 5
	Cancelled   Phase = 6
	// Pruned is added to the state Completed or Cancelled once the job's payload has been deleted. It is not a state by
	// itself.
	Pruned Phase = 10
)

// KeepsFailures reports whether jobs in this state store the errors of their recent attempts.
//
// Completed and cancelled jobs don't, because an error can quote the payload. Deleting such a job's payload does not
// clear its stored errors, so the quote would survive.
func (p Phase) KeepsFailures() bool { return p < Completed || p == Quarantined }

// The tables and common queries of jobs. The index that claims scan for due jobs, the "due index", is named
// occurrences_agenda.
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

// NewIDRow returns the row that maps a new job's id to its primary key. The job's sequence number must already be set.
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

// ToItem converts a stored row to the in-memory job that the state transitions in package occurrence/rules work on.
// scope names the row's queue.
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

// CountedAttempts returns how many of the job's attempts count against the attempt limit. The row must have been read
// with the columns "attempt" and "acts".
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

// BlockedOffset is added to the sort column "at" of a job that must wait for an earlier job with the same order key. It
// is far above every priority, so such jobs sort last and claims don't reach them.
const BlockedOffset = 1 << 40

// IsBlocked reports whether a ready job is kept from claims because an earlier job with the same order key is
// unfinished. A blocked job sorts after all other ready jobs in the index that claims scan.
func (r *OccurrenceRow) IsBlocked() bool { return r.Phase == Ready && r.At > BlockedOffset/2 }

// SetReady marks a waiting job as due, so that a claim can lease it. Pass isBlocked if the job must still wait for an
// earlier job with the same order key; claims then skip it. The row must have been read with the columns that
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
	_, _ = hex.Decode(b[:], []byte(id)) // the caller guarantees a valid id
	return b
}

// A DueIndexEntry is a snapshot of a job's state, sort key and number of attempts. A claim takes one when it scans the
// index of due jobs. It compares that with a later one, to see whether the job has changed since the scan.
type DueIndexEntry struct {
	Phase   Phase
	at      int64
	attempt int
}

// Entry returns a snapshot of the job's state, its sort key and its number of attempts. A claim compares two snapshots
// to detect that the job has changed. Attempts that don't count against the attempt limit are left out.
func (r *OccurrenceRow) Entry() DueIndexEntry {
	return DueIndexEntry{r.Phase, r.At, r.CountedAttempts()}
}

// IsInSlot reports whether the job is due, and is sorted in the index with the other jobs of its limit key. A limit key
// is a value, such as a customer id, that has a concurrency or rate limit of its own. See [Slot].
func (e DueIndexEntry) IsInSlot() bool { return e.Phase == Ready && isSlot(e.at) }

// QueueTrigger returns the primary key of the row with the settings of the job's kind in the job's queue.
func (r *OccurrenceRow) QueueTrigger() QueueTriggerKey { return QueueTriggerKey{r.Queue, r.Trigger} }

// ItemOf returns a job in which only the job kind is set, for use as a query's search key.
func ItemOf(trigger string) queuerules.Item {
	return queuerules.Item{Occurrence: occurrence.Occurrence{Trigger: trigger}}
}

// numberShift is the number of low bits in a job's sequence number that tell apart jobs of the same microsecond. The
// higher bits are the Unix time in µs.
const numberShift = 10

// NumberAt returns the lowest sequence number that a job enqueued at t can get. These numbers derive from the clock.
func NumberAt(t time.Time) uint64 {
	return uint64(min(max(t.UnixMicro(), 0), math.MaxInt64>>numberShift)) << numberShift
}

// TimeOfNumber returns about when a job was enqueued, from the time that its sequence number encodes.
func TimeOfNumber(number uint64) time.Time {
	return time.UnixMicro(int64(number >> numberShift)) //nolint:gosec // the shift makes it fit
}

// OccurrenceActs holds the fields of a job that are rarely set, such as who has retried or cancelled it. They are
// stored together as JSON in the column "acts", so adding a field needs no migration.
type OccurrenceActs struct {
	Retried, Cancelled occurrence.Act `json:",omitzero"`
	// KeyErased says that the job's order key was erased while the job ran. Jobs with the same order key must not run
	// at the same time. So claims treat this job as if it could have any order key.
	KeyErased bool `json:",omitzero"`

	// ClaimedAt is when a worker claimed the job, in Unix µs. It is valid only while the job is leased. Older releases
	// of this library don't clear it when the job completes.
	ClaimedAt int64 `json:",omitzero"`
	// EarlierAttempts is how many attempts the job had made when an operator last retried it.
	EarlierAttempts int `json:",omitzero"`

	// HasPlaces says that other jobs may be waiting for this running job to end. It is set if the job's claim took one
	// of the last free slots of a concurrency limit that several job kinds share.
	HasPlaces bool `json:",omitzero"`
	IsVoided  bool `json:",omitzero"`

	Uncounted int `json:",omitzero"` // how many attempts don't count against the attempt limit
	// HeldSince is when the job began to wait for a new deployment, because the deployed code can't resume it. Ignore
	// it unless the job is waiting or leased: older releases of this library don't clear it when the job ends.
	HeldSince time.Time `json:",omitzero"`
	WaitsFor  string    `json:",omitzero"`

	// FailingSince and Failures describe the job's recent failed attempts. They are not stored for completed or
	// cancelled jobs: see [Phase.KeepsFailures].
	FailingSince time.Time      `json:",omitzero"`
	Failures     failurelog.Log `json:",omitzero"`

	// FirstRecordedAt is set if this job has replaced a waiting job with the same deduplication key. It is when the
	// first job in that chain of replacements was enqueued.
	FirstRecordedAt time.Time `json:",omitzero"`
	// Wait is why the job is waiting after its last attempt, such as a sleep between two workflow steps.
	Wait jobwait.Wait `json:",omitzero"`
	// IsRequeued says that the job has run and went back to the queue, for example because its handler postponed it.
	// Claims order it as if it was enqueued at its due time, so that it can't starve later jobs.
	IsRequeued bool `json:",omitzero"`
	// IsStopped says that a storage migration has marked the job as permanently failed. It can be cancelled, but not
	// retried.
	IsStopped bool `json:",omitzero"`

	// Children is the number of this job's child workflows that are still stored. The job's row must be kept until they
	// are deleted. The count is stored only after the job's payload has been deleted. Zero means "unknown", unless
	// HasNoChildren is set.
	Children      int  `json:",omitzero"`
	HasNoChildren bool `json:",omitzero"`
}

// claimPrefix begins the JSON of an [OccurrenceActs] in which only ClaimedAt is set. Each claim writes such JSON and
// each completion reads it, so both use this prefix instead of reflection.
const claimPrefix = `{"ClaimedAt":`

// encode returns a as JSON for the job's column "acts", or nil if all fields are zero.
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

// DecodeActs decodes the job's JSON column "acts", which holds its rarely set fields. An empty column gives the zero
// value.
func (r *OccurrenceRow) DecodeActs() OccurrenceActs {
	if len(r.Acts) == 0 {
		return OccurrenceActs{}
	}
	if claimedAt, isAlone := decodeClaim(r.Acts); isAlone {
		return OccurrenceActs{ClaimedAt: claimedAt}
	}
	var known OccurrenceActs
	_ = json.Unmarshal(r.Acts, &known) // only this library writes the column, so the JSON is valid
	return known
}

// HasSameActs reports whether the JSON column "acts" decodes to the same values in both job rows. The texts can differ,
// because older releases also write empty fields.
func (r *OccurrenceRow) HasSameActs(other *OccurrenceRow) bool {
	return bytes.Equal(r.Acts, other.Acts) || bytes.Equal(r.DecodeActs().encode(), other.DecodeActs().encode())
}

// decodeClaim is the fast path for parsing a job's JSON column "acts" if ClaimedAt is its only field. For any other
// JSON, isAlone is false.
func decodeClaim(text []byte) (claimedAt int64, isAlone bool) {
	rest, hasPrefix := bytes.CutPrefix(text, []byte(claimPrefix))
	digits, isClosed := bytes.CutSuffix(rest, []byte("}"))
	if !hasPrefix || !isClosed {
		return 0, false
	}
	claimedAt, err := strconv.ParseInt(string(digits), 10, 64)
	return claimedAt, err == nil
}

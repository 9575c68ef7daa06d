package inspect

import (
	"context"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
)

// Scanned has the records that have an id, and all that they may have caused.
type Scanned struct {
	Jobs   []occurrence.ReadOccurrence
	Sent   []SentMessage         // also all those of the owners that were found
	Copies []countersign.Subject // the messages and deliveries that are named after one of those jobs or publications
	Others []countersign.Subject

	SendingTenants map[string]bool // the tenants of all outbox messages, also of those that were not found
}

// A SentMessage is an outbox message without its payload.
type SentMessage struct {
	Owner, ID              string
	Origin                 relay.Origin
	CommittedAt, NotBefore time.Time
	IsPending, IsParked    bool   // a parked message is pending, too
	Publication            string // the id that its receivers get; only ScanNames sets it
}

// Subject returns the subject of the message.
func (m SentMessage) Subject() countersign.Subject {
	return countersign.NewSubject(countersign.EffectSubject, m.Owner, m.ID)
}

// An UnlinkedMessage is a result of [Reader.ScanUnlinked].
type UnlinkedMessage struct {
	SentMessage
	Payload []byte
}

// An ErasableJob is a job without its payload, and with what only an erasure needs to know.
type ErasableJob struct {
	occurrence.Occurrence
	IsErased  bool      // a pruned job is not: it keeps the hash of its payload, and its effect receipts
	HeldUntil time.Time // the end of its lease, if it was cancelled while it ran and its worker has not given it back
	Schedule  string    // the id of the schedule whose tick it is, or ""
}

// ErasedText replaces the error of a partition or of a delivery, which would else look as if it had not failed.
const ErasedText = "erased"

// IsSeparator reports whether a character stands between the parts of a name.
func IsSeparator(r rune) bool { return !unicode.In(r, unicode.Letter, unicode.Number, unicode.Mark) }

var uuids = regexp.MustCompile(`(?i)[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)

// UUIDsIn returns the UUIDs in a name. The id of a publication is one.
func UUIDsIn(name string) []string {
	if strings.Count(name, "-") < 4 { // a scan asks for each row
		return nil
	}
	return uuids.FindAllString(name, -1)
}

// HasCaller reports whether a name is the id that package idempotency gives to a request of this caller.
func HasCaller(name, caller string) bool {
	return strings.HasPrefix(name, `"`) && strings.HasPrefix(name, strconv.Quote(caller)+" ")
}

// HasPart reports whether id is a name, or one or several whole parts of it. id must not be empty.
func HasPart(name, id string) bool {
	for from := 0; ; {
		at := strings.Index(name[from:], id)
		if at < 0 {
			return false
		}
		start := from + at
		end := start + len(id)
		before, _ := utf8.DecodeLastRuneInString(name[:start])
		after, _ := utf8.DecodeRuneInString(name[end:])
		beginsPart := start == 0 || IsSeparator(before)
		endsPart := end == len(name) || IsSeparator(after)
		if beginsPart && endsPart {
			return true
		}
		from = start + 1
	}
}

// ScheduleOfTick returns the id of the schedule whose tick has this idempotency id: see [occurrence.Schedule.Tick].
func ScheduleOfTick(id string) (schedule string, ok bool) {
	_, rest, _ := strings.Cut(id, "/")
	last := strings.LastIndex(rest, "/")
	if last < 0 {
		return "", false
	}
	s := occurrence.Schedule{ID: rest[:last]}
	at, err := time.Parse(time.RFC3339, rest[last+1:])
	return s.ID, err == nil && s.Tick(at).IdempotencyID == id
}

// Labels has the operations for the erasure of a data subject. None of them writes to the audit log.
type Labels interface {
	// ListLabelled returns the records that carry the label's subject, or its tenant if it has no subject.
	// It leaves out a gate's unfinished evidence without a reason. That keeps its label, also through EraseLabelled.
	// For a creator's label, it leaves out the owners and schedules that have a subject, or a tenant, of their own.
	ListLabelled(ctx context.Context, l datasubject.Label) ([]Labelled, error)

	// EraseLabelled erases a record like the request for a single one, and then deletes its label. It reports whether the record had
	// data. An outbox message must have been deleted before: see [Eraser]. The operator and the reason are for a job that it cancels.
	//
	// An owner must have been erased before. A schedule is removed if it still has the subject that it was listed for,
	// and its recent ticks that have its payload and no subject get that subject.
	EraseLabelled(ctx context.Context, r Labelled, operator, reason string) (hadData bool, err error)

	// CountUnlabelled reads all answers, jobs, outbox messages and dead letters, and counts those that have data and no subject.
	CountUnlabelled(ctx context.Context) (map[Unlabelled]int, error)
}

// A LabelledKind is a kind of record that can have a label. The values are stored.
type LabelledKind string

// The kinds, with the names in their keys.
const (
	LabelledJob      LabelledKind = "job"      // event store, namespace, number
	LabelledAnswer   LabelledKind = "answer"   // handler, id
	LabelledFailure  LabelledKind = "failure"  // handler, id
	LabelledLetter   LabelledKind = "letter"   // key, nothing, letter
	LabelledRefusal  LabelledKind = "refusal"  // key, nothing, delivery
	LabelledEvidence LabelledKind = "evidence" // key; it has a label if it has a reason, or a gate has not finished it
	LabelledMessage  LabelledKind = "outbox"   // owner, nothing, effect

	// The program has said whose these are. A schedule also has a label if its id names a subject.
	LabelledOwner    LabelledKind = "owner"    // id, nothing, "subject" or "tenant"
	LabelledSchedule LabelledKind = "schedule" // event store, namespace, id

	// These labels say whose work has created the record: see [datasubject.Label.AsCreator].
	CreatedOwner    LabelledKind = "new-owner"    // id
	CreatedSchedule LabelledKind = "new-schedule" // event store, namespace, id
)

// IsKnown is false for a kind that a later release has added.
func (k LabelledKind) IsKnown() bool {
	return slices.Contains([]LabelledKind{
		LabelledJob, LabelledAnswer, LabelledFailure, LabelledLetter, LabelledRefusal, LabelledEvidence, LabelledMessage,
		LabelledOwner, LabelledSchedule, CreatedOwner, CreatedSchedule,
	}, k)
}

// A LabelledKey names one record. An id can be used again after retention, so the key also has the record's time.
type LabelledKey struct {
	Kind      LabelledKind
	A, B, C   string
	CreatedAt int64 // Unix time in µs; 0 if the names never come again
}

// Labelled is a label with what it leads to.
type Labelled struct {
	LabelledKey
	Subject string              // the hash in the label
	Record  countersign.Subject // empty if the record is gone
	Job     LinkedJob           // zero for other kinds
	Message SentMessage         // likewise

	Position     uint64 // of an owner
	UnsentEffect string // the id of an effect that keeps an owner from being erased; only in the list of a subject
}

// Unlabelled names a group of records without a subject.
type Unlabelled struct {
	Kind LabelledKind
	Name string // of the handler, or of the kind of job or message
}

// A LinkedJob has what leads to a job, and whether it can still run.
type LinkedJob struct {
	Scope                         countersign.Scope
	Number                        uint64
	Trigger, IdempotencyID        string
	UniqueKey, OrderKey, LimitKey string
	Cause                         countersign.Subject

	RecordedAt, DueAt time.Time

	HasEnded   bool
	IsPruned   bool      // or erased, so it has no payload
	LeaseUntil time.Time // also of a job that was cancelled while it ran, until its worker gives it back
}

// ID computes the job's id.
func (j LinkedJob) ID() string { return occurrence.ID(j.Scope, j.Trigger, j.IdempotencyID) }

// A JobRef names a job within its queue.
type JobRef struct {
	ID     string
	Number uint64

	// UnlessUndoing lets StopJobs skip a flow that is cancelled or being undone, and its descendants in the same call.
	UnlessUndoing bool
}

// An EffectRef names an outbox message.
type EffectRef struct{ Owner, ID string }

// An Eraser has the writes of erasures that concern many records. Each takes as many transactions as it needs, handles its records in
// their order, skips those that are gone, and can be repeated after an error. Only EraseLimitKeys writes to the audit log.
type Eraser interface {
	// StopJobs cancels unfinished jobs. Flows undo nothing, and nothing is compensated. The jobs keep their causes and keys.
	StopJobs(ctx context.Context, scope countersign.Scope, jobs []JobRef, operator, reason string) error

	// DeleteJobs deletes jobs with their ids, steps and calls. It skips those that can still run.
	DeleteJobs(ctx context.Context, scope countersign.Scope, jobs []JobRef) error

	// RejectEffects gives pending outbox messages a rejection as their receipt, so that no relay gets them. It leaves those that a
	// relay holds under its lease, and returns them.
	RejectEffects(ctx context.Context, effects []EffectRef) (leased []EffectRef, err error)

	// DeleteEffects deletes outbox messages with their receipts and errors. It stops at the first one that is pending.
	DeleteEffects(ctx context.Context, effects []EffectRef) error

	// EraseLimitKeys deletes the rows that named limits have for some keys, with their own values. A row stays while it is in use.
	EraseLimitKeys(ctx context.Context, req EraseLimitKeys) error
}

// EraseLimitKeys is the request of [Eraser.EraseLimitKeys].
type EraseLimitKeys struct {
	Keys []LimitKey

	// IsErased reports whether the caller is about to erase a schedule or a finished job, which then is no use of its key. It can be nil.
	IsErased func(countersign.Subject) bool

	// KeepsValues spares a key that is paused or has values of its own, unless it IsName.
	KeepsValues bool

	// Act has the operator and the reason for the audit log. Without an operator, nothing is recorded.
	Act audit.Act
}

// A LimitKey is a key of all named limits in an event store.
type LimitKey struct {
	EventStore string // empty for all
	Key        string

	// IsName says that the key is the erased id or tenant itself, so that only schedules and unfinished jobs keep its rows. Any other
	// key can be shared, and is also kept by a finished job, and by a tenant of that name.
	IsName bool
}

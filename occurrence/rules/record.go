package rules

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/trigger"
)

// A Trigger is one revision of a job kind, with its compiled payload schema. The zero value stands for a kind that is
// not registered. A Trigger is safe for concurrent use, and a revision never changes, so a backend can cache it.
type Trigger struct {
	revision uint32
	schema   *jsonschema.Schema
}

// CompileTrigger compiles the payload schema of a registered revision of a job kind. For the zero definition, it
// returns the zero Trigger. It returns an error only if the stored schema is damaged.
func CompileTrigger(d trigger.Definition) (Trigger, error) {
	if d.Revision == 0 {
		return Trigger{}, nil
	}
	schema, err := jsonschema.Compile(d.Schema)
	if err != nil {
		return Trigger{}, fmt.Errorf("the stored schema of trigger %.80q is damaged: %w", d.ID, err)
	}
	return Trigger{revision: d.Revision, schema: schema}, nil
}

// Prepare validates the fields of a job to enqueue, and checks its payload against the job kind's schema. Pass the
// result to [DecideRecord].
func (t Trigger) Prepare(scope countersign.Scope, r occurrence.Record) Prepared {
	return Prepare(scope, r, t.schema, t.revision, false)
}

// PrepareTick is [Trigger.Prepare] for a tick, the job that a schedule enqueues at one of its times.
func (t Trigger) PrepareTick(scope countersign.Scope, r occurrence.Record) Prepared {
	return Prepare(scope, r, t.schema, t.revision, true)
}

// A Prepared is a job to enqueue that was validated and got its id, ready for [DecideRecord]. Its payload was also
// checked against the schema of its job kind, if the kind is registered.
type Prepared struct {
	occurrence.Record
	ID       string
	Revision uint32 // the job kind's revision whose payload schema was applied, or 0 if the kind is not registered
	Err      error  // why the job to enqueue is malformed, or how its payload violates the job kind's schema

	// HasGeneratedID says that the library has generated the job's idempotency id, so no caller will enqueue that id
	// again: see [Item]. Prepare leaves the field false, and its caller sets it.
	HasGeneratedID bool

	form bool     // the job is malformed: it has failed [occurrence.Record.Check], and has no ID
	sum  [32]byte // the hash of the payload's canonical form
}

// Prepare validates a job to enqueue, and computes its id and the hash of its payload. schema is the payload schema of
// the given revision of the job kind, or nil if there is none. tick says that a schedule enqueues the job.
//
// A third-party backend must call [Trigger.Prepare] instead, because the schema's type is internal to this library.
func Prepare(scope countersign.Scope, r occurrence.Record, schema *jsonschema.Schema, revision uint32, tick bool) Prepared {
	r.Kind = cmp.Or(r.Kind, occurrence.Application)
	p := Prepared{Record: r, Revision: revision}
	if tick {
		p.Err = r.CheckTick()
	} else {
		p.Err = r.Check()
	}
	if p.Err != nil {
		p.form = true
		return p
	}
	p.ID = occurrence.ID(scope, r.Trigger, r.IdempotencyID)
	p.sum = sha256.Sum256(jsonvalue.Identity(nil, r.Payload, false))
	if schema == nil {
		return p
	}
	problems, err := schema.ValidatePayload(r.Payload)
	var violations []occurrence.Violation
	if err != nil {
		violations = []occurrence.Violation{{Message: "the schema can't be applied to it: " + err.Error()}}
	}
	for _, problem := range problems {
		violations = append(violations, occurrence.Violation{Pointer: problem.Pointer, Keyword: problem.Keyword, Message: problem.Message})
	}
	if violations != nil {
		p.Err = &occurrence.PayloadInvalidError{Trigger: r.Trigger, IdempotencyID: r.IdempotencyID, Violations: violations}
	}
	return p
}

// Malformed reports whether the job to enqueue has failed [occurrence.Record.Check]. The job then has no ID, so the
// store can't look it up.
func (p Prepared) Malformed() bool { return p.form }

// DecideRecord decides whether a job to enqueue is new, a duplicate or an error. existing is the stored job with the
// same id, or nil. revision is the newest revision of the job kind, or 0 if the kind is not registered. If the job is
// new, the result is the item to insert, which shares the memory of p's payload. The store must still give the item a
// Number that is greater than all earlier ones, and the Cause that [countersign.CauseOf] returns for the request's
// context.
//
// DecideRecord copies the job's unique key, but does not enforce it. A store that supports [UniqueKeys] must look for a
// job that holds the key: see [Item.HoldsUniqueKey].
func DecideRecord(existing *Item, revision uint32, scope countersign.Scope, p Prepared, now time.Time) (*Item, occurrence.Recorded) {
	scope = cmp.Or(scope, countersign.DefaultScope())
	switch {
	case p.Malformed():
		return nil, occurrence.Recorded{Err: p.Err}
	case revision == 0:
		return nil, occurrence.Recorded{Err: &occurrence.UnknownTriggerError{EventStore: scope.EventStore, Trigger: p.Trigger}}
	case existing != nil && existing.Sum != [32]byte{} && (existing.Sum != p.sum || existing.Kind != p.Kind):
		return nil, occurrence.Recorded{Err: &occurrence.IDConflictError{Trigger: p.Trigger, IdempotencyID: p.IdempotencyID}}
	case existing != nil:
		return nil, occurrence.Recorded{ID: p.ID, AlreadyRecorded: true}
	case p.Err != nil:
		return nil, occurrence.Recorded{Err: p.Err}
	}
	i := &Item{Sum: p.sum, Occurrence: occurrence.Occurrence{
		Scope: scope, ID: p.ID, Trigger: p.Trigger, IdempotencyID: p.IdempotencyID, Kind: p.Kind, Payload: p.Payload, Revision: revision,
		Priority: p.Priority, OrderKey: p.OrderKey, RecordedAt: now,
	}}
	i.UniqueKey = p.UniqueKey
	i.LimitKey = p.LimitKey
	i.HasGeneratedID = p.HasGeneratedID
	i.wait(now)
	if p.Delay > 0 {
		p.NotBefore = now.Add(p.Delay)
	}
	if !p.NotBefore.IsZero() {
		i.NotBefore = p.NotBefore.UTC().Truncate(time.Microsecond)
		i.DueAt = i.NotBefore
	}
	i.limitDelay(now, p.MaxDelay)
	return i, occurrence.Recorded{ID: p.ID}
}

// limitDelay caps a new job's due time at since plus maxDelay. A maxDelay of 0 is no limit.
func (i *Item) limitDelay(since time.Time, maxDelay time.Duration) {
	latest := since.Add(maxDelay).Truncate(time.Microsecond)
	if maxDelay > 0 && latest.Before(i.DueAt) {
		i.NotBefore = latest
		i.DueAt = latest
	}
}

// Replacer is the operator name that is stored in [occurrence.Occurrence].CancelledBy when a job is cancelled because a
// later job with the same unique key replaces it.
const Replacer = "countersign"

// HoldsUniqueKey reports whether a new job with the same unique key counts as a duplicate of this job. That is so only
// while this job waits for its first attempt. Once it has begun, it may miss the rows that the new job's transaction
// writes, so the new job must run too.
func (i Item) HoldsUniqueKey() bool { return i.State == occurrence.Waiting && i.Epoch == 0 }

// Replace cancels a waiting job, because a new job, whose id is byID, has the same unique key and replaces it.
func Replace(i Item, byID string, now time.Time) Item {
	i.CancelledBy = occurrence.Act{Operator: Replacer, Reason: "replaced by job " + byID, At: now}
	i.end(occurrence.Cancelled, now)
	return i
}

// CanTakePlace reports whether a new job inherits the queue position of the job that it replaces, instead of going to
// the end of the queue. The new job must have no delay or start time of its own. If it has an order key, the replaced
// job must have the same key, or the new job could overtake earlier jobs of its key. If it has none, the replaced job
// must already be due.
func CanTakePlace(added, replaced Item) bool {
	if !added.NotBefore.IsZero() {
		return false
	}
	if added.OrderKey != "" {
		return added.OrderKey == replaced.OrderKey
	}
	return !replaced.DueAt.After(added.RecordedAt)
}

// TakePlace moves a new job to the queue position of the job that it replaces, and returns the new job. The new job
// gets the replaced job's enqueue time, and its due time if that is earlier, so that the work keeps its age. Its
// sequence number, Number, becomes the replaced job's minus one, which no other job may have.
func TakePlace(added, replaced Item) Item {
	added.Number = replaced.Number - 1
	added.RecordedAt = replaced.RecordedAt
	if replaced.DueAt.Before(added.DueAt) {
		added.DueAt = replaced.DueAt
	}
	if added.DueAt.After(added.RecordedAt) {
		added.NotBefore = added.DueAt
	}
	return added
}

// Succeed keeps debouncing from postponing work for ever. added is a new job that replaces a waiting job with the same
// unique key, and maxDelay is the MaxDelay that added was enqueued with. Succeed returns added, due at most maxDelay
// after the first job in the chain of replacements was enqueued.
//
// If that time has already passed, Succeed also raises the job's priority by one. Otherwise, in a queue with a backlog,
// each new job would go to the end of the queue, and be replaced before it is claimed.
func Succeed(added, replaced Item, maxDelay time.Duration) Item {
	added.FirstRecordedAt = cmp.Or(replaced.FirstRecordedAt, replaced.RecordedAt)
	added.limitDelay(added.FirstRecordedAt, maxDelay)
	isOverdue := maxDelay > 0 && added.RecordedAt.Sub(added.FirstRecordedAt) >= maxDelay
	if isOverdue {
		added.Priority = min(added.Priority+1, occurrence.MaxPriority)
	}
	return added
}

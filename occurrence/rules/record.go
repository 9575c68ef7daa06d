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

// A Trigger is one revision of a trigger with its compiled schema. The zero value stands for a trigger that is not
// registered. It is safe for concurrent use, and a revision never changes, so an adapter can keep it.
type Trigger struct {
	revision uint32
	schema   *jsonschema.Schema
}

// CompileTrigger compiles a revision that was registered. For the zero definition, it returns the zero Trigger. It
// returns an error only if the stored schema is damaged.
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

// Prepare checks the form of a record, and its payload against the schema. Pass the result to [DecideRecord].
func (t Trigger) Prepare(scope countersign.Scope, r occurrence.Record) Prepared {
	return Prepare(scope, r, t.schema, t.revision, false)
}

// PrepareTick is [Trigger.Prepare] for the tick of a schedule.
func (t Trigger) PrepareTick(scope countersign.Scope, r occurrence.Record) Prepared {
	return Prepare(scope, r, t.schema, t.revision, true)
}

// A Prepared is a record that was validated and got its id, ready for [DecideRecord]. Its payload was also checked
// against the schema of its trigger, if that is registered.
type Prepared struct {
	occurrence.Record
	ID       string
	Revision uint32 // the trigger's revision whose schema was applied, or 0 if there is none
	Err      error  // why the record is malformed, or how its payload violates the schema

	HasGeneratedID bool // the library has generated the id: see [Item]; the caller of Prepare sets it

	form bool     // the record is malformed, so it has no ID
	sum  [32]byte // the hash of the payload's canonical form
}

// Prepare validates a record, and computes its id and the hash of its payload. schema is that of the trigger's
// revision, or nil if there is none. tick says that the record is a schedule's tick. Only the library can make such a
// schema, so an adapter calls [Trigger.Prepare].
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

// Malformed reports whether the record has failed its Check. It then has no ID, so the store can't look it up.
func (p Prepared) Malformed() bool { return p.form }

// DecideRecord decides whether a record is a new job, a duplicate or an error. existing is the item with its id, or
// nil. revision is the newest one of its trigger, or 0 if that is not registered. If the record is new, the result is
// the item to insert, which shares the record's payload. The store still gives it a Number that is greater than all
// earlier ones, and the Cause that [countersign.CauseOf] returns for the request's context.
//
// The rule only copies a unique key. A store with [UniqueKeys] looks for the item that holds it: see
// [Item.HoldsUniqueKey].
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

// limitDelay caps a new item's due time at since plus maxDelay. A maxDelay of 0 is no limit.
func (i *Item) limitDelay(since time.Time, maxDelay time.Duration) {
	latest := since.Add(maxDelay).Truncate(time.Microsecond)
	if maxDelay > 0 && latest.Before(i.DueAt) {
		i.NotBefore = latest
		i.DueAt = latest
	}
}

// Replacer is the operator in [occurrence.Occurrence].CancelledBy of a job that a later one has replaced.
const Replacer = "countersign"

// HoldsUniqueKey reports whether the item makes records with its unique key duplicates. One that has begun
// does not: it may have read the old rows already.
func (i Item) HoldsUniqueKey() bool { return i.State == occurrence.Waiting && i.Epoch == 0 }

// Replace cancels a waiting item, because the new job byID has its unique key and replaces it.
func Replace(i Item, byID string, now time.Time) Item {
	i.CancelledBy = occurrence.Act{Operator: Replacer, Reason: "replaced by job " + byID, At: now}
	i.end(occurrence.Cancelled, now)
	return i
}

// CanTakePlace reports whether a new item inherits the queue position of the one that it replaces, instead of going to
// the end. It doesn't if its record has a delay or a time, which asks for a later start, or if it would overtake
// earlier items of another order key. An item that is not due has a position only among those with its order key.
func CanTakePlace(added, replaced Item) bool {
	if !added.NotBefore.IsZero() {
		return false
	}
	if added.OrderKey != "" {
		return added.OrderKey == replaced.OrderKey
	}
	return !replaced.DueAt.After(added.RecordedAt)
}

// TakePlace moves a new item to the queue position of the one that it replaces. It gets that item's times, so that it
// is as old as the work that it stands for. It also gets the preceding Number, which must be free.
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

// Succeed returns a new item as the successor of one that it replaces. maxDelay is that of its record.
//
// The successor continues the wait that the first item of the chain has begun. A due time alone would not end that
// wait: items of one priority are claimed in the order of their recording, so behind a backlog each successor would be
// replaced before its turn. An overdue one therefore gets the next higher priority.
func Succeed(added, replaced Item, maxDelay time.Duration) Item {
	added.FirstRecordedAt = cmp.Or(replaced.FirstRecordedAt, replaced.RecordedAt)
	added.limitDelay(added.FirstRecordedAt, maxDelay)
	isOverdue := maxDelay > 0 && added.RecordedAt.Sub(added.FirstRecordedAt) >= maxDelay
	if isOverdue {
		added.Priority = min(added.Priority+1, occurrence.MaxPriority)
	}
	return added
}

package occurrence

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
)

// A KeyFinder looks up occurrences by their unique keys. Every backend of this module implements it, and so do their
// transactions. The rules for scopes, concurrency and errors are those of [Queue].
type KeyFinder interface {
	// FindUniqueKey returns the idempotency id of the latest occurrence that was recorded with a unique key, in any
	// state. If there is none, or if it was pruned, the error is an [*UnknownOccurrenceError] whose ID is the key.
	FindUniqueKey(ctx context.Context, req FindUniqueKey) (idempotencyID string, err error)
}

// FindUniqueKey is the request of [KeyFinder.FindUniqueKey].
type FindUniqueKey struct {
	Scope     countersign.Scope
	Trigger   string
	UniqueKey string
}

// Check returns the first error in the request.
func (r FindUniqueKey) Check() error {
	if err := checkQueue(r.Scope); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("trigger", r.Trigger); err != nil {
		return err
	}
	return countersign.CheckIdentity("unique key", r.UniqueKey)
}

// FindOptions are the options of [Job.Find], and of a flow's Find.
type FindOptions struct {
	Scope countersign.Scope // the job's queue; the default is [countersign.DefaultScope]
}

// Find returns the latest job of this kind that was recorded with a UniqueKey, even if that job has ended. db is a
// backend or a transaction. o can be nil.
//
// Find locks nothing, so the job can end or be replaced right after the call. The Ref keeps naming that one job.
//
// The error is an [*UnknownOccurrenceError] if no job has the key, or if its latest job was pruned. If db is no
// [KeyFinder], as a remote client isn't, the error matches [errors.ErrUnsupported].
//
//go:noinline
func (j *Job[Payload]) Find(ctx context.Context, db Queue, uniqueKey string, o *FindOptions) (Ref[Payload], error) {
	ref := Ref[Payload]{job: j}
	var err error
	ref.id, ref.scope, err = j.untyped().find(ctx, db, uniqueKey, o)
	return ref, err
}

func (j untypedJob) find(ctx context.Context, db Queue, key string, o *FindOptions) (id string, scope countersign.Scope, err error) {
	if o != nil {
		scope = o.Scope
	}
	scope = queueOf(scope)
	if err := j.checkCall(ctx, db); err != nil {
		return "", scope, err
	}
	// Find does not look behind a wrapper, which may keep its jobs in another store than the embedded one.
	finder, ok := db.(KeyFinder)
	if !ok {
		hidden := &port.HiddenError{Remedy: port.Remedy(db)}
		return "", scope, fmt.Errorf("occurrence: Find needs the method FindUniqueKey, which %T lacks: %w", db, hidden)
	}
	req := FindUniqueKey{Scope: scope, Trigger: j.trigger, UniqueKey: key}
	searched, err := port.FollowQueues(ctx, port.FindUniqueKey, func(ctx context.Context) (err error) {
		id, err = finder.FindUniqueKey(ctx, req)
		return err
	})
	if err := checkSearchedQueue(ctx, db, req, searched); err != nil {
		return "", scope, err
	}
	if _, isUnknown := errors.AsType[*UnknownOccurrenceError](err); isUnknown {
		err = fmt.Errorf("no job %.80q has the unique key %.120q, or it was pruned: %w", j.trigger, key, err)
	}
	return id, scope, err
}

// checkSearchedQueue refuses a wrapper that leads ReadOccurrence to another store or scope, but leaves FindUniqueKey to
// the store that it embeds. The answer of that store says nothing about the wrapper's jobs.
func checkSearchedQueue(ctx context.Context, db Queue, req FindUniqueKey, searched []port.Queue) error {
	embedded := port.Queue{Port: port.Of(db), Scope: req.Scope}
	if port.IsUnwrapped(db) || !slices.Equal(searched, []port.Queue{embedded}) {
		return nil
	}
	read, err := port.FollowQueues(ctx, port.ReadOccurrence, func(ctx context.Context) error {
		_, err := db.ReadOccurrence(ctx, ReadOccurrence{Scope: req.Scope, ID: ID(req.Scope, req.Trigger, req.UniqueKey)})
		return err
	})
	if len(read) > 0 && !slices.Contains(read, embedded) {
		remedy := fmt.Sprintf("%T leads ReadOccurrence to another store or scope, so let it override FindUniqueKey too", db)
		return &port.HiddenError{Remedy: remedy}
	}
	if _, isUnknown := errors.AsType[*UnknownOccurrenceError](err); isUnknown { // the probe has not come to a store
		return nil
	}
	return err
}

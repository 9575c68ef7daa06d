package ops

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/limits"
	"github.com/countersign/countersign/store"
)

// A LimitUse has the values and the use of a named limit, or of one of its keys.
type LimitUse struct {
	// Name is that of the limit, and Tenant is empty. A Concurrency of 0 is any number. A key has the values and the sources of its
	// limit, unless it has its own.
	KindLimits

	Key         string    `json:"key,omitzero"`
	Running     int       `json:"running"`               // the jobs that hold a place
	IsFull      bool      `json:"full,omitzero"`         // its concurrency or its rate lets no job begin now
	PausedUntil time.Time `json:"paused_until,omitzero"` // a job was throttled, so none begins before it; zero if it is not paused
}

// A NamedLimit is a limit that job kinds share: see [github.com/countersign/countersign/occurrence.Limit].
type NamedLimit struct {
	LimitUse // of a limit per key: the values for each key, and the sum of Running. Only its keys can be full or paused

	EventStore string   `json:"event_store"`
	PerKey     bool     `json:"per_key,omitzero"`
	Kinds      []string `json:"kinds"` // the triggers that use it

	// Keys has at most 20 keys of a limit per key: the fullest ones, then paused ones, then those with values of their own.
	Keys []LimitUse `json:"keys,omitempty"`

	ActiveKeys int  `json:"active_keys,omitzero"` // the keys that have running jobs, are full, or are paused
	FullKeys   int  `json:"full_keys,omitzero"`
	PausedKeys int  `json:"paused_keys,omitzero"`
	AtLeast    bool `json:"at_least,omitzero"` // not all keys were looked at, so the counts and Running can be greater
}

// ReadNamedLimits returns the named limits that job kinds use, sorted by event store and name. A limit is there from the first claim of
// a worker that has it. [ChangeLimits] overrides one.
//
// An empty subject is all limits of the default event store, and of the others that have a queue.
// "limit/EVENT-STORE/NAME" is one limit, and "limit/EVENT-STORE/NAME/KEY" is the same with only that key
// in its Keys and its counts, whether or not the key is in use. [countersign.NewSubject] makes these with the kind "limit". If there is
// no such limit, the error is an [*UnknownSubjectError]. If db is not built on package engine, or a wrapper hides that, the error is a
// [*store.UnsupportedError].
//
// The cost does not grow with the number of keys: of more than 2,000, it looks at the first ones, and at those of the jobs that run or
// are due next. If db hides some tenants, it looks only at the keys that are the names of visible tenants.
func ReadNamedLimits(ctx context.Context, db store.Backend, subject countersign.Subject) ([]NamedLimit, error) {
	if err := check(ctx, db); err != nil {
		return nil, err
	}
	all, err := limits.ReadNamed(ctx, storeOf(db), subject)
	return convertAll(all, publicNamedLimit), err
}

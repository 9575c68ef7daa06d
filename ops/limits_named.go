package ops

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/limits"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/store"
)

// A LimitUse has the values and the use of a named limit, or of one of its keys. See [model.LimitUse] for the fields.
type LimitUse = model.LimitUse

// A NamedLimit is a limit that job kinds share: see [github.com/countersign/countersign/occurrence.Limit].
// See [model.NamedLimit] for the fields.
type NamedLimit = model.NamedLimit

// ReadNamedLimits returns the named limits that job kinds use, sorted by event store and name. A limit is there from the first claim of
// a worker that has it. [ChangeLimits] overrides one.
//
// An empty subject is all limits of the default event store, and of the others that have a queue.
// "limit/EVENT-STORE/NAME" is one limit, and "limit/EVENT-STORE/NAME/KEY" is the same with only that key
// in its Keys and its counts, whether or not the key is in use. [countersign.NewSubject] makes these with the kind "limit". If there is
// no such limit, the error is an [*UnknownSubjectError]. If db is not built on package engine, the error is a
// [*store.UnsupportedError].
//
// The cost does not grow with the number of keys: of more than 2,000, it looks at the first ones, and at those of the jobs that run or
// are due next. If db hides some tenants, it looks only at the keys that are the names of visible tenants.
func ReadNamedLimits(ctx context.Context, db store.Backend, subject countersign.Subject) ([]NamedLimit, error) {
	if err := check(ctx, db); err != nil {
		return nil, err
	}
	return limits.ReadNamed(ctx, storeOf(db), subject)
}

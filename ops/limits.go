package ops

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/limits"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/store"
)

// Limits say how many jobs of a kind can run, over all workers. See [model.Limits] for the fields.
type Limits = model.Limits

// A LimitSource says where a limit comes from.
type LimitSource = model.LimitSource

// [model.LimitSource] explains these values.
const (
	FromCode      LimitSource = model.FromCode
	FromOverride  LimitSource = model.FromOverride
	FromConfigure LimitSource = model.FromConfigure
	FromDefault   LimitSource = model.FromDefault
)

// KindLimits are the limits of a job kind in one tenant. See [model.KindLimits] for the fields.
type KindLimits = model.KindLimits

// ReadLimits returns the limits of job kinds and flows, sorted by name and tenant. Of the filter it uses Name, Tenant and Trigger. A
// kind is there once it has had jobs or settings in a tenant. If f.Trigger names no such kind, the error is an [*UnknownSubjectError].
func ReadLimits(ctx context.Context, db store.Backend, f Filter) ([]KindLimits, error) {
	if err := check(ctx, db); err != nil {
		return nil, err
	}
	return limits.Read(ctx, storeOf(db), f)
}

// A LimitsChange is the request of [ChangeLimits]. See [model.LimitsChange] for the fields.
type LimitsChange = model.LimitsChange

// ChangedLimits is the result of [ChangeLimits]. See [model.ChangedLimits] for the fields.
type ChangedLimits = model.ChangedLimits

// ChangeLimits changes the concurrency or the rate limit of a job kind or a flow in one tenant. The audit log gets the old and the new
// values in the same transaction. Running workers obey from their next claim on, and jobs that have begun go on.
//
// A changed limit holds until an operator changes or resets it, whatever the code's options say, and whatever [occurrence.Configure]
// sets without an Operator. Reset takes the latest options. If the store knows none, it takes what Configure has set last, or else the
// defaults. If there is no override either, it is refused with a [*countersign.MalformedError]. A request that repeats an override
// writes nothing.
//
// A tenant can have limits of its own, from Configure. A reset that ends an override goes back to those, and a reset without an override
// removes them.
//
// On a store that is not built on package engine, a limit holds only until the program changes that same limit.
//
// If the limits are not as they were seen, the error is a [*ChangedError]. Only if db is no [store.Transactor] and not built on package
// engine, two changes in the same instant can both pass that check.
//
// The same goes for a named limit and for one of its keys, in all tenants. The values of a key come before those of its limit, and at
// each level an override comes before the program's. Reset ends the override of its subject, and no other. If db hides some tenants, you
// can change only the keys that are the names of visible tenants.
func ChangeLimits(ctx context.Context, db store.Backend, c LimitsChange) (ChangedLimits, error) {
	if err := check(ctx, db); err != nil {
		return ChangedLimits{}, err
	}
	return limits.Apply(ctx, storeOf(db), c)
}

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

package ops

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/limits"
	"github.com/countersign/countersign/ops/internal/list"
	"github.com/countersign/countersign/store"
)

// Limits say how many jobs of a kind can run, over all workers. Each tenant has its own.
type Limits struct {
	Concurrency int                  `json:"concurrency"`
	RateLimit   occurrence.RateLimit `json:"rate_limit,omitzero"` // zero if there is none
}

// A LimitSource says where a limit comes from. It is empty if the store can't tell.
type LimitSource string

const (
	FromCode      LimitSource = "code"       // it is what the options of the job or the flow say
	FromOverride  LimitSource = "override"   // [ChangeLimits] has set it, and it holds until an operator changes or resets it
	FromConfigure LimitSource = "configured" // [occurrence.Configure] has set it, or an older release has ended an override. The program can change it
	FromDefault   LimitSource = "default"    // nobody has set it, and no worker has brought options so far
)

// KindLimits are the limits of a job kind in one tenant. A [LimitUse] has the same fields for a named limit.
type KindLimits struct {
	Subject countersign.Subject `json:"subject"`
	Name    string              `json:"name"` // the trigger
	Tenant  string              `json:"tenant,omitzero"`

	Limits                      // in effect
	ConcurrencyFrom LimitSource `json:"concurrency_from,omitzero"`
	RateLimitFrom   LimitSource `json:"rate_limit_from,omitzero"`

	// Code has the limits in the options that a worker has brought last. It is nil before the kind's first claim in this tenant, and
	// for a handler without [occurrence.JobOptions].
	Code *Limits `json:"code,omitzero"`

	// LastChange is the latest change by an operator, if it is among the newest 200 entries of the audit log. Its reason ends
	// with the old and the new values.
	LastChange *Act `json:"last_change,omitzero"`

	Seen string `json:"seen"` // for [LimitsChange].Seen
}

// ReadLimits returns the limits of job kinds and flows, sorted by name and tenant. Of the filter it uses Name, Tenant and Trigger. A
// kind is there once it has had jobs or settings in a tenant. If f.Trigger names no such kind, the error is an [*UnknownSubjectError].
func ReadLimits(ctx context.Context, db store.Backend, f Filter) ([]KindLimits, error) {
	if err := check(ctx, db); err != nil {
		return nil, err
	}
	kinds, err := limits.Read(ctx, storeOf(db), list.Filter(f))
	return convertAll(kinds, publicLimits), err
}

// A LimitsChange is the request of [ChangeLimits]. What it leaves zero stays as it is.
type LimitsChange struct {
	Subject countersign.Subject // a job kind in one tenant, as [ReadLimits] returns it; or a named limit or its key, as [ReadNamedLimits] does

	Concurrency int // from 1 to [occurrence.Unlimited], or to 10,000 in a named limit. To let no job begin, use [Pause]
	RateLimit   occurrence.RateLimit
	NoRateLimit bool // remove the rate limit
	Reset       bool // instead of the fields above: give both limits back to the program
	Resume      bool // instead of all these: end the pause of a named limit or of a key. The job that was throttled stays postponed

	Operator string // who decides; the caller must have authenticated them
	Reason   string // required
	Seen     string // that of the [KindLimits] that the operator has looked at; optional
	DryRun   bool   // return the result, and change nothing
}

// ChangedLimits is the result of [ChangeLimits].
type ChangedLimits struct {
	KindLimits        // after the change. In a dry run, Seen and LastChange are those from before
	Before     Limits `json:"before"`
}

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
// On a store that is not built on package engine, and after a worker of an older release has claimed the kind with options, a limit
// holds only until the program changes that same limit.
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
	changed, err := limits.Apply(ctx, storeOf(db), limits.Change(c))
	return ChangedLimits{KindLimits: publicLimits(changed.Kind), Before: Limits(changed.Before)}, err
}

package occurrence

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/trigger"
)

// A RateLimit limits how often jobs of a trigger in one queue begin, over all workers and by the store's
// clock. Each attempt counts, and so does going on after a sleep. The zero value is no limit.
type RateLimit struct {
	Count  int           // so many, at most 1,000,000
	Period time.Duration // in this time, from a millisecond to 366 days

	// Burst is how many jobs can begin at once after a pause, at most Count. A period can then have
	// Count + Burst - 1 of them. With 0, jobs are spread over the period, and no period has more than Count.
	Burst int `json:",omitzero"`
}

// A Definition has the settings that a worker's code gives to a trigger: see [JobOptions].
//
// A claim stores each setting that differs from the definition which it finds stored. So a deployment
// changes what has changed in the code, and the other settings stay as [ConfigureTrigger] has set them.
// What was configured before a queue's first job stays, too. In a tenant's queue, all that was configured stays until it is reset.
type Definition struct {
	AttemptLimit int       `json:",omitzero"` // as JobOptions.Attempts
	LiveLeases   int       `json:",omitzero"` // 0 is Unlimited
	RateLimit    RateLimit `json:",omitzero"`

	// GivesUp makes the store record a job of [GiveUpTrigger] for each quarantined one. It has the same
	// idempotency id.
	GivesUp bool `json:",omitzero"`
}

func (o JobOptions) definition() Definition {
	return Definition{AttemptLimit: o.Attempts, LiveLeases: o.Concurrency, RateLimit: o.RateLimit}
}

// definitions returns the settings of the worker's typed jobs.
func (w *Worker) definitions() (map[string]Definition, error) {
	if len(w.options) == 0 {
		return nil, nil
	}
	all := map[string]Definition{}
	for name, o := range w.options {
		all[name] = o.definition()
	}
	for _, name := range w.compensated {
		d, ok := all[name]
		if !ok {
			return nil, &countersign.MalformedError{Field: fmt.Sprintf("job %.80q", name), Reason: "has OnGiveUp in a worker that lacks its Handle"}
		}
		d.GivesUp = true
		all[name] = d
	}
	return all, nil
}

const (
	maxLimit  = 1_000_000
	maxPeriod = 366 * 24 * time.Hour
)

func (d Definition) check(trigger string) error {
	if err := countersign.CheckIdentity("trigger", trigger); err != nil {
		return err
	}
	if d.GivesUp {
		if err := countersign.CheckIdentity("trigger", GiveUpTrigger(trigger)); err != nil {
			return err
		}
	}
	return checkLimits(d.AttemptLimit, d.LiveLeases, d.RateLimit)
}

func checkLimits(attempts, liveLeases int, rate RateLimit) error {
	switch {
	case attempts < 0 || attempts > maxLimit:
		return &countersign.MalformedError{Field: "attempt limit", Reason: "is not between 0 and 1000000"}
	case liveLeases < 0 || liveLeases > maxLimit:
		return &countersign.MalformedError{Field: "limit of live leases", Reason: "is not between 0 and 1000000"}
	case rate == RateLimit{}:
		return nil
	case rate.Count < 1 || rate.Count > maxLimit:
		return &countersign.MalformedError{Field: "rate limit's count", Reason: "is not between 1 and 1000000"}
	case rate.Period < time.Millisecond || rate.Period > maxPeriod:
		return &countersign.MalformedError{Field: "rate limit's period", Reason: "is not between a millisecond and 366 days"}
	case rate.Burst < 0 || rate.Burst > rate.Count:
		return &countersign.MalformedError{Field: "rate limit's burst", Reason: "is not between 0 and its count"}
	}
	return nil
}

// Settings of a trigger in one queue.
type Settings struct {
	AttemptLimit int // after so many failures an occurrence is quarantined
	// LiveLeases is how many occurrences can be in progress at the same time. There can be more for a moment
	// if somebody renews a lease that has ended, which a [Worker] does not do.
	LiveLeases int
	Paused     Act // who has paused the trigger, or zero

	RateLimit RateLimit `json:",omitzero"` // zero if there is none
}

// A Configurer is a backend, or a transaction of one.
type Configurer interface {
	Operations
	trigger.Store
}

// Configure is [Configure] for this kind, whose name it puts into the request. With [JobOptions].PerTenant, it changes
// the queue of the context's tenant, unless the request has a Scope.
func (j *Job[Payload]) Configure(ctx context.Context, db Configurer, req ConfigureTrigger) error {
	return j.untyped().configure(ctx, db, req)
}

func (j untypedJob) configure(ctx context.Context, db Configurer, req ConfigureTrigger) (err error) {
	if err := j.checkCall(ctx, db); err != nil {
		return err
	}
	if req.Trigger != "" && req.Trigger != j.name {
		reason := fmt.Sprintf("names the trigger %.80q instead of %.80q", req.Trigger, j.name)
		return &countersign.MalformedError{Field: "request", Reason: reason}
	}
	req.Trigger = j.name
	if req.Scope, err = j.queueOfCall(ctx, req.Scope); err != nil {
		return err
	}
	return Configure(ctx, db, req)
}

// Configure changes the settings of a trigger in one queue, for all processes. You can call it at every start. It knows
// only the kind's name, so it ignores the tenant of ctx: for a kind with PerTenant, use [Job.Configure].
//
// In a tenant's queue, a value holds until you set it again or send [ConfigureTrigger].Reset, whatever the [JobOptions] say. In the
// default queue and in an application's queue, it also ends when that value changes in the options.
//
// If the request has no scope, it is for the queue [countersign.DefaultScope]. In that queue and in a tenant's, a trigger that is not
// registered is registered first, with the schema `true`, as by [RecordFollowUp]. To have it refused, call [Operations.ConfigureTrigger].
//
// db can be a transaction, but keep that short. While it is open, it can delay the jobs of other kinds for seconds.
func Configure(ctx context.Context, db Configurer, req ConfigureTrigger) error {
	if db == nil {
		return errNoQueue
	}
	req.Scope = queueOf(req.Scope)
	for {
		_, err := db.ConfigureTrigger(ctx, req)
		if _, unknown := errors.AsType[*UnknownTriggerError](err); !unknown || req.Scope.Application {
			return err
		}
		if err := registerForAny(ctx, db, req.Scope.EventStore, req.Trigger); err != nil {
			return err
		}
	}
}

// ConfigureTrigger is the request of [Operations.ConfigureTrigger].
type ConfigureTrigger struct {
	Scope        countersign.Scope
	Trigger      string
	AttemptLimit int // 0 leaves it as it is
	LiveLeases   int // 0 leaves it as it is

	// Pause stops new claims of this trigger until Resume. Occurrences in progress continue. Both require
	// an Operator. Resume also ends the trigger's pause for new tenants: see ops.KindPause.
	Pause, Resume    bool
	Operator, Reason string

	RateLimit   RateLimit `json:",omitzero"` // the zero value leaves it as it is
	NoRateLimit bool      `json:",omitzero"` // removes it

	// Reset forgets the attempt limit, the live leases and the rate limit that were configured, so that they follow the code again.
	// The values of this request apply afterwards. A pause stays, and so does an operator's override unless there is an Operator.
	Reset bool `json:",omitzero"`

	Change *jobhost.LimitsChange `json:"-"` // set by ops.ChangeLimits; leave it as it is

	// SparesOtherTenants makes a Resume leave the pause for new tenants as it is. Set it when you act for one tenant.
	SparesOtherTenants bool `json:",omitzero"`
}

// Check returns the first error in the request.
func (r ConfigureTrigger) Check() error {
	if err := checkQueue(r.Scope); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("trigger", r.Trigger); err != nil {
		return err
	}
	if err := checkLimits(r.AttemptLimit, r.LiveLeases, r.RateLimit); err != nil {
		return err
	}
	switch {
	case r.NoRateLimit && r.RateLimit != (RateLimit{}):
		return &countersign.MalformedError{Field: "request", Reason: "is to set and to remove a rate limit"}
	case r.Pause && r.Resume:
		return &countersign.MalformedError{Field: "request", Reason: "is to pause and to resume"}
	case r.Pause || r.Resume || r.Operator != "":
		return checkOperator(r.Operator, r.Reason)
	}
	return nil
}

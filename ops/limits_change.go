package ops

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/operating/ratetext"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
)

const (
	maxConcurrency       = 1_000_000
	maxLimitsReasonBytes = audit.MaxReasonBytes - 256 // the rest is for the old and the new values
)

// A LimitsChange is the request of [ChangeLimits]. What it leaves zero stays as it is.
type LimitsChange struct {
	Subject countersign.Subject // a job kind in one tenant, as [ReadLimits] returns it

	Concurrency int // from 1 to 1,000,000. To let no job begin, use [Pause]
	RateLimit   occurrence.RateLimit
	NoRateLimit bool // remove the rate limit
	Reset       bool // instead of the fields above: take both limits from [KindLimits].Code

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
// A changed limit outlasts restarts and deployments. It holds until its own value in the code changes, or somebody changes it again.
//
// If the limits are not as they were seen, the error is a [*ChangedError]. Only if db is no [store.Transactor] and not built on package
// engine, two changes in the same instant can both pass that check. Reset is refused with a [*countersign.MalformedError] while the
// store does not know what the code says. Once it knows, a request that repeats the limits in effect writes nothing.
func ChangeLimits(ctx context.Context, db store.Backend, c LimitsChange) (ChangedLimits, error) {
	if err := check(ctx, db); err != nil {
		return ChangedLimits{}, err
	}
	req, err := c.request()
	if err != nil {
		return ChangedLimits{}, err
	}
	// This refuses an unknown tenant before the lock below would create its queue.
	planned, _, err := c.plan(ctx, db, req)
	if err != nil || c.DryRun {
		return planned, err
	}
	if !store.CapabilitiesOf(db).Transactions {
		return c.apply(ctx, db, req)
	}
	var changed ChangedLimits
	err = store.Atomically(ctx, db, func(ctx context.Context, tx store.Backend) error {
		// A request without values locks the kind's row. So nobody comes between the check of Seen and the write.
		_, err := tx.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{Scope: req.Scope, Trigger: req.Trigger})
		if err == nil {
			changed, err = c.apply(ctx, tx, req)
		}
		return err
	})
	if err != nil {
		return ChangedLimits{}, err
	}
	return changed, nil
}

var errUnknownCode = &countersign.MalformedError{
	Field:  "reset",
	Reason: "is not possible, because the store does not know what the code says: no worker has claimed such a job with options in this tenant. Set the values instead",
}

// request checks the change, and returns it as the store takes it.
func (c LimitsChange) request() (occurrence.ConfigureTrigger, error) {
	kind, names, err := c.Subject.Parse()
	hasValues := c.Concurrency != 0 || c.RateLimit != (occurrence.RateLimit{}) || c.NoRateLimit
	switch {
	case err != nil:
	case kind != countersign.TriggerSubject:
		err = &countersign.MalformedError{Field: "subject", Reason: "is not that of a job kind"}
	case c.Concurrency < 0 || c.Concurrency > maxConcurrency:
		err = &countersign.MalformedError{Field: "concurrency", Reason: "is not between 1 and 1000000"}
	case c.Reset && hasValues:
		err = &countersign.MalformedError{Field: "request", Reason: "is to reset the limits and to set them"}
	case !c.Reset && !hasValues:
		err = &countersign.MalformedError{Field: "request", Reason: "changes no limit"}
	case c.Reason == "":
		err = errNoReason
	case c.Operator == reserved.Application:
		err = &countersign.MalformedError{Field: "operator", Reason: "is reserved for the application's own code: use your name"}
	default:
		err = cmp.Or(countersign.CheckIdentity("operator", c.Operator), countersign.CheckText("reason", c.Reason, maxLimitsReasonBytes))
	}
	if err != nil {
		return occurrence.ConfigureTrigger{}, err
	}
	req := occurrence.ConfigureTrigger{
		Scope: scopeOf(names[0], names[1]), Trigger: names[2], Operator: c.Operator,
		LiveLeases: c.Concurrency, RateLimit: c.RateLimit, NoRateLimit: c.NoRateLimit,
	}
	return req, req.Check()
}

// plan reads the limits, and returns what they will be, with the complete request that makes them so.
func (c LimitsChange) plan(ctx context.Context, db store.Backend, req occurrence.ConfigureTrigger) (ChangedLimits, occurrence.ConfigureTrigger, error) {
	all, err := ReadLimits(ctx, db, Filter{Trigger: c.Subject})
	if err != nil {
		return ChangedLimits{}, req, err
	}
	now := all[0]
	switch {
	case c.Seen != "" && !now.isAsSeen(c.Seen):
		return ChangedLimits{}, req, &ChangedError{Subject: c.Subject}
	case c.Reset && now.Code == nil:
		return ChangedLimits{}, req, errUnknownCode
	case c.Reset:
		req.LiveLeases = now.Code.Concurrency
		req.RateLimit = now.Code.RateLimit
		req.NoRateLimit = now.Code.RateLimit == occurrence.RateLimit{}
	}
	planned := ChangedLimits{KindLimits: now.after(req), Before: now.Limits}
	req.Reason = fmt.Sprintf("%s (%s)", c.Reason, describeChange(planned, req))
	return planned, req, nil
}

func (c LimitsChange) apply(ctx context.Context, db store.Backend, req occurrence.ConfigureTrigger) (ChangedLimits, error) {
	changed, req, err := c.plan(ctx, db, req)
	if err != nil {
		return ChangedLimits{}, err
	}
	// Before the first options, even an equal value is a change: it takes the place of the one that they will bring.
	if changed.Limits == changed.Before && changed.Code != nil {
		return changed, nil
	}
	if _, err := db.ConfigureTrigger(c.markSeen(ctx, req, changed.Before), req); err != nil {
		return ChangedLimits{}, err
	}
	all, err := ReadLimits(ctx, db, Filter{Trigger: c.Subject})
	if err != nil {
		return ChangedLimits{}, err
	}
	changed.KindLimits = all[0]
	return changed, nil
}

// markSeen lets the engine repeat the check of Seen under the kind's lock, for a db that has no transaction to hold it.
func (c LimitsChange) markSeen(ctx context.Context, req occurrence.ConfigureTrigger, before Limits) context.Context {
	if c.Seen == "" {
		return ctx
	}
	return port.Mark(ctx, func(m *port.Marks) {
		m.SeenLimits = &port.SeenLimits{
			Scope: req.Scope, Trigger: req.Trigger, Concurrency: before.Concurrency, RateLimit: port.RateLimit(before.RateLimit),
			Refusal: &ChangedError{Subject: c.Subject},
		}
	})
}

func changesRateLimit(req occurrence.ConfigureTrigger) bool {
	return req.NoRateLimit || req.RateLimit != occurrence.RateLimit{}
}

// after returns the limits after a request.
func (k KindLimits) after(req occurrence.ConfigureTrigger) KindLimits {
	if req.LiveLeases != 0 {
		k.Concurrency = req.LiveLeases
		k.ConcurrencyFrom = FromOverride
	}
	if changesRateLimit(req) {
		k.RateLimit = req.RateLimit
		k.RateLimitFrom = FromOverride
	}
	if k.Code != nil {
		k.compareWithCode()
	}
	return k
}

// describeChange returns the old and the new value of each limit that a request names.
func describeChange(c ChangedLimits, req occurrence.ConfigureTrigger) string {
	var parts []string
	if req.LiveLeases != 0 {
		parts = append(parts, fmt.Sprintf("concurrency from %d to %d", c.Before.Concurrency, c.Concurrency))
	}
	if changesRateLimit(req) {
		parts = append(parts, fmt.Sprintf("rate limit from %s to %s", ratetext.Limit(c.Before.RateLimit), ratetext.Limit(c.RateLimit)))
	}
	return strings.Join(parts, "; ")
}

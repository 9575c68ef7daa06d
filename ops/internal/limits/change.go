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
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
)

const (
	maxConcurrency       = 1_000_000
	maxLimitsReasonBytes = audit.MaxReasonBytes - 256 // the rest is for the old and the new values
)

// lockLimits sends a request without values. In a transaction, that locks the kind's row, so nobody comes between the check of Seen and
// the write. It also finds a wrapper that would turn the override into an ordinary setting, before any limit has changed.
func lockLimits(ctx context.Context, db store.Backend, req occurrence.ConfigureTrigger) error {
	change := &port.LimitsChange{}
	if _, err := db.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{Scope: req.Scope, Trigger: req.Trigger, Change: change}); err != nil {
		return err
	}
	if !change.HasArrived.Load() && port.Of(db) != nil {
		return &store.UnsupportedError{Capability: fmt.Sprintf("changes of limits behind %T: make its ConfigureTrigger pass on the request, or a copy of it", db)}
	}
	return nil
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

// A limitsPlan has the limits before and after a change, and the complete request that makes them so.
type limitsPlan struct {
	before, after KindLimits
	req           occurrence.ConfigureTrigger
}

// plan reads the limits, and works out the change.
func (c LimitsChange) plan(ctx context.Context, db store.Backend, req occurrence.ConfigureTrigger) (limitsPlan, error) {
	all, err := ReadLimits(ctx, db, Filter{Trigger: c.Subject})
	if err != nil {
		return limitsPlan{}, err
	}
	now := all[0]
	if c.Seen != "" && !now.isAsSeen(c.Seen) {
		return limitsPlan{}, &ChangedError{Subject: c.Subject}
	}
	p := limitsPlan{before: now, after: now.overridden(req), req: req}
	if c.Reset {
		if err := p.reset(ctx, db); err != nil {
			return limitsPlan{}, err
		}
	}
	p.req.Reason = fmt.Sprintf("%s (%s)", c.Reason, p.describe(c.Reset))
	return p, nil
}

// reset makes the plan give both limits back to the program.
func (p *limitsPlan) reset(ctx context.Context, db store.Backend) error {
	if code := p.before.Code; code != nil {
		p.req.LiveLeases = code.Concurrency
		p.req.RateLimit = code.RateLimit
		p.req.NoRateLimit = code.RateLimit == occurrence.RateLimit{}
		p.after.setLimits(KindLimits{Limits: *code, ConcurrencyFrom: FromCode, RateLimitFrom: FromCode})
		return nil
	}
	if p.before.ConcurrencyFrom != FromOverride && p.before.RateLimitFrom != FromOverride {
		return errUnknownCode
	}
	// The request needs no values, because the store has kept those that the overrides hide.
	hidden, err := readHiddenLimits(ctx, db, p.req)
	p.after.setLimits(hidden)
	return err
}

// readHiddenLimits returns the limits that a job kind would have without its overrides.
func readHiddenLimits(ctx context.Context, db store.Backend, req occurrence.ConfigureTrigger) (KindLimits, error) {
	l, err := newLook(ctx, db)
	if err != nil {
		return KindLimits{}, err
	}
	reader, ok := l.reader.(inspect.SettingsReader)
	if !ok {
		return KindLimits{}, errUnknownCode
	}
	all, err := reader.ReadSettings(ctx, []countersign.Scope{req.Scope})
	if err != nil {
		return KindLimits{}, err
	}
	for _, s := range all {
		if s.Trigger == req.Trigger {
			return limitsOf(inspect.TriggerSettings{Stored: s.Program, Code: s.Code, IsRateLimitRemoved: s.IsRateLimitRemoved}), nil
		}
	}
	return KindLimits{}, errUnknownCode
}

func (p *limitsPlan) result() ChangedLimits {
	return ChangedLimits{KindLimits: p.after, Before: p.before.Limits}
}

// changesNothing is false for an override with the value in effect, because that keeps the program from changing it.
func (p *limitsPlan) changesNothing() bool {
	hasSameSources := p.after.ConcurrencyFrom == p.before.ConcurrencyFrom && p.after.RateLimitFrom == p.before.RateLimitFrom
	return hasSameSources && p.after.Limits == p.before.Limits
}

func (c LimitsChange) apply(ctx context.Context, db store.Backend, req occurrence.ConfigureTrigger) (ChangedLimits, error) {
	p, err := c.plan(ctx, db, req)
	if err != nil {
		return ChangedLimits{}, err
	}
	if p.changesNothing() {
		return p.result(), nil
	}
	p.req.Change = c.forEngine(p)
	if _, err := db.ConfigureTrigger(ctx, p.req); err != nil {
		return ChangedLimits{}, err
	}
	all, err := ReadLimits(ctx, db, Filter{Trigger: c.Subject})
	if err != nil {
		return ChangedLimits{}, err
	}
	p.after = all[0]
	return p.result(), nil
}

// forEngine tells the engine that the request is an override or a reset. It also lets the engine repeat the check of Seen under the
// kind's lock, for a db that has no transaction to hold it.
func (c LimitsChange) forEngine(p limitsPlan) *port.LimitsChange {
	change := &port.LimitsChange{IsReset: c.Reset}
	if c.Seen != "" {
		change.Seen = &port.SeenLimits{
			Concurrency: p.before.Concurrency, RateLimit: port.RateLimit(p.before.RateLimit), Refusal: &ChangedError{Subject: c.Subject},
		}
	}
	return change
}

func changesRateLimit(req occurrence.ConfigureTrigger) bool {
	return req.NoRateLimit || req.RateLimit != occurrence.RateLimit{}
}

// overridden returns the limits with those of a request as overrides.
func (k KindLimits) overridden(req occurrence.ConfigureTrigger) KindLimits {
	if req.LiveLeases != 0 {
		k.Concurrency = req.LiveLeases
		k.ConcurrencyFrom = FromOverride
	}
	if changesRateLimit(req) {
		k.RateLimit = req.RateLimit
		k.RateLimitFrom = FromOverride
	}
	return k
}

// setLimits copies the limits and their sources.
func (k *KindLimits) setLimits(from KindLimits) {
	k.Limits = from.Limits
	k.ConcurrencyFrom = from.ConcurrencyFrom
	k.RateLimitFrom = from.RateLimitFrom
}

// describe returns the old and the new value of each limit that the change names.
func (p *limitsPlan) describe(isReset bool) string {
	var parts []string
	if isReset || p.req.LiveLeases != 0 {
		parts = append(parts, fmt.Sprintf("concurrency from %d to %d", p.before.Concurrency, p.after.Concurrency))
	}
	if isReset || changesRateLimit(p.req) {
		parts = append(parts, fmt.Sprintf("rate limit from %s to %s", ratetext.Limit(p.before.RateLimit), ratetext.Limit(p.after.RateLimit)))
	}
	return strings.Join(parts, "; ")
}

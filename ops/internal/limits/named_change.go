package limits

import (
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/ops/model"
)

const maxNamedConcurrency = 10_000 // as in occurrence.LimitOptions

var errPausedKeys = &countersign.MalformedError{Field: "limit", Reason: "is paused only key by key: name the key"}

// A namedChange is a change of a named limit, or of one of its keys.
type namedChange struct {
	model.LimitsChange
	view    *namedView
	address inspect.LimitAddress

	plan plan // of the last call of decide
}

func applyNamed(ctx context.Context, c model.LimitsChange, s record.Store, address inspect.LimitAddress) (model.ChangedLimits, error) {
	values := occurrence.ConfigureTrigger{Trigger: address.Name, LiveLeases: c.Concurrency, RateLimit: c.RateLimit, NoRateLimit: c.NoRateLimit}
	if err := checkChange(c, maxNamedConcurrency); err != nil {
		return model.ChangedLimits{}, err
	}
	if err := values.Check(); err != nil {
		return model.ChangedLimits{}, err
	}
	v, err := newNamedView(ctx, s, address.Subject())
	if err != nil {
		return model.ChangedLimits{}, err
	}
	change := namedChange{LimitsChange: c, view: v, address: address, plan: plan{req: values}}
	if err := change.try(ctx); err != nil {
		return model.ChangedLimits{}, err
	}
	if c.DryRun {
		return change.plan.result(), nil
	}
	found, err := v.Port.ChangeNamedLimit(ctx, inspect.ChangeNamedLimit{LimitAddress: address, Decide: change.decide})
	if err == nil && !found {
		err = v.UnknownError(address.Subject())
	}
	if err != nil {
		return model.ChangedLimits{}, err
	}
	changes, err := recentLimitChanges(ctx, v.View)
	if err != nil {
		return model.ChangedLimits{}, err
	}
	addChanges(&change.plan.after, changes[address.Subject()])
	return change.plan.result(), nil
}

// try plans the change without a lock.
func (c *namedChange) try(ctx context.Context) error {
	v := c.view
	limit, err := v.find(ctx, c.address)
	if err != nil {
		return err
	}
	if v.changes, err = recentLimitChanges(ctx, v.View); err != nil {
		return err
	}
	keys, err := v.Reader.ReadLimitKeys(ctx, limit, []string{c.address.Key})
	if err != nil {
		return err
	}
	_, err = c.decide(limit, keys[0])
	return err
}

// decide returns what to store, and sets the plan. The engine calls it under the limit's lock, so nobody comes between the check of
// Seen and the write.
func (c *namedChange) decide(limit inspect.NamedLimit, key inspect.LimitKeyUse) (d inspect.LimitDecision, err error) {
	p := &c.plan
	p.before = c.view.useOf(limit, key, c.address.HasKey).KindLimits
	p.after = p.before
	if c.Seen != "" && !isAsSeen(p.before, c.Seen) {
		return d, c.view.ChangedError(p.before.Subject)
	}
	if c.Resume {
		return c.decideResume(limit, key)
	}
	override := &limit.Override
	if c.address.HasKey {
		override = &key.Override
	}
	d.Override = c.overridden(*override)
	if isSameOverride(d.Override, *override) {
		return d, nil
	}
	*override = d.Override
	setLimits(&p.after, valuesOf(limit, key, c.address.HasKey))
	d.Act = c.act(wording.ConfigureAction, p.describe(c.Reset))
	return d, nil
}

// decideResume writes nothing if the pause has ended meanwhile.
func (c *namedChange) decideResume(limit inspect.NamedLimit, key inspect.LimitKeyUse) (d inspect.LimitDecision, err error) {
	if limit.Code.PerKey && !c.address.HasKey {
		return d, errPausedKeys
	}
	if isPaused(key) {
		d.EndsPause = true
		d.Act = c.act(string(model.Resume), "it was paused until "+wording.FormatTime(key.PausedUntil))
	}
	return d, nil
}

func (c *namedChange) act(action, detail string) audit.Act {
	return audit.Act{Operator: c.Operator, Action: action, Subject: c.address.Subject(), Reason: fmt.Sprintf("%s (%s)", c.Reason, detail)}
}

// overridden returns an override after the change.
func (c *namedChange) overridden(values inspect.LimitValues) inspect.LimitValues {
	if c.Reset {
		return inspect.LimitValues{}
	}
	if c.Concurrency != 0 {
		values.Concurrency = &c.Concurrency
	}
	if changesRateLimit(c.plan.req) {
		values.RateLimit = &c.RateLimit
	}
	return values
}

func isSameOverride(a, b inspect.LimitValues) bool {
	return isSame(a.Concurrency, b.Concurrency) && isSame(a.RateLimit, b.RateLimit)
}

func isSame[T comparable](a, b *T) bool { return a == b || (a != nil && b != nil && *a == *b) }

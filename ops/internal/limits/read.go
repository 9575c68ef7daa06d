package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
)

func (l *look) readLimits(ctx context.Context, f Filter) ([]KindLimits, error) {
	scopes, trigger, err := queuesOf(ctx, l, Filter{Name: f.Name, Tenant: f.Tenant, Trigger: f.Trigger})
	if err != nil {
		return nil, err
	}
	all, err := l.limitsIn(ctx, scopes)
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(k KindLimits) bool {
		isOtherTrigger := f.Trigger != "" && k.Name != trigger
		hasOtherName := f.Name != "" && !inspect.IsNamed(k.Name, f.Name)
		return isOtherTrigger || hasOtherName
	})
	if f.Trigger != "" && len(all) == 0 {
		return l.limitsOfUnused(ctx, f.Trigger, scopes)
	}
	changes, err := l.recentLimitChanges(ctx)
	if err != nil {
		return nil, err
	}
	for i := range all {
		all[i].addChanges(changes[all[i].Subject])
	}
	slices.SortFunc(all, func(a, b KindLimits) int {
		return cmp.Or(cmp.Compare(inspect.Label(a.Name), inspect.Label(b.Name)), cmp.Compare(a.Subject, b.Subject))
	})
	return all, nil
}

// limitsIn returns the limits of all kinds in some queues. A store without the private read tells only those in effect.
func (l *look) limitsIn(ctx context.Context, scopes []countersign.Scope) ([]KindLimits, error) {
	all := []KindLimits{}
	if reader, ok := l.reader.(inspect.SettingsReader); ok {
		stored, err := reader.ReadSettings(ctx, scopes)
		for _, settings := range stored {
			all = append(all, limitsOf(settings))
		}
		return all, err
	}
	for _, scope := range scopes {
		triggers, err := l.db.ReadQueue(port.WithSurvey(ctx), scope) // it counts no finished jobs
		if err != nil {
			return nil, err
		}
		for _, t := range triggers {
			k := limitsOf(inspect.TriggerSettings{Scope: scope, Trigger: t.Trigger, Stored: t.Settings})
			k.ConcurrencyFrom = ""
			k.RateLimitFrom = ""
			all = append(all, k)
		}
	}
	return all, nil
}

// limitsOfUnused returns the defaults for a registered kind that has neither jobs nor settings in its queue. scopes is that queue, or
// empty if it does not exist: a misspelt tenant must not look like one whose limits were changed.
func (l *look) limitsOfUnused(ctx context.Context, subject countersign.Subject, scopes []countersign.Scope) ([]KindLimits, error) {
	_, names, err := subject.Parse()
	if err != nil {
		return nil, err
	}
	scope := scopeOf(names[0], names[1])
	if len(scopes) == 0 && scope != countersign.DefaultScope() {
		return nil, &UnknownSubjectError{Subject: subject}
	}
	if _, _, err := l.readTrigger(ctx, scope, names[2]); err != nil {
		return nil, err
	}
	k := limitsOf(inspect.TriggerSettings{Scope: scope, Trigger: names[2]})
	k.addChanges(nil)
	return []KindLimits{k}, nil
}

func limitsOf(s inspect.TriggerSettings) KindLimits {
	k := KindLimits{Subject: triggerSubject(s.Scope, s.Trigger), Name: s.Trigger, Tenant: s.Scope.Namespace}
	k.Concurrency = cmp.Or(s.Stored.LiveLeases, occurrence.DefaultLiveLeases)
	k.RateLimit = s.Stored.RateLimit
	if s.Code != nil {
		k.Code = &Limits{Concurrency: cmp.Or(s.Code.LiveLeases, occurrence.DefaultConcurrency), RateLimit: s.Code.RateLimit}
	}
	k.ConcurrencyFrom = concurrencySource(s, k)
	k.RateLimitFrom = rateLimitSource(s, k)
	return k
}

func concurrencySource(s inspect.TriggerSettings, k KindLimits) LimitSource {
	switch {
	case s.IsConcurrencyOverridden:
		return FromOverride
	case k.Code != nil && k.Concurrency == k.Code.Concurrency:
		return FromCode
	case k.Code == nil && s.Stored.LiveLeases == 0:
		return FromDefault
	}
	return FromConfigure
}

func rateLimitSource(s inspect.TriggerSettings, k KindLimits) LimitSource {
	switch {
	case s.IsRateLimitOverridden:
		return FromOverride
	case k.Code != nil && k.RateLimit == k.Code.RateLimit:
		return FromCode
	case k.Code == nil && k.RateLimit == (occurrence.RateLimit{}) && !s.IsRateLimitRemoved:
		return FromDefault
	}
	return FromConfigure
}

const (
	configureAction = "configure" // what the audit log calls a ConfigureTrigger that neither pauses nor resumes
	recentActs      = 200         // the audit log has no index by subject
)

// recentLimitChanges returns the changes among the newest acts, the latest first. A store without an audit log has none.
func (l *look) recentLimitChanges(ctx context.Context) (map[countersign.Subject][]audit.Act, error) {
	page, err := l.db.ListActs(ctx, audit.ListActs{Newest: true, Limit: recentActs})
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		return nil, err
	}
	changes := map[countersign.Subject][]audit.Act{}
	for _, act := range page.Acts {
		if act.Action == configureAction {
			changes[act.Subject] = append(changes[act.Subject], act)
		}
	}
	return changes, nil
}

// addChanges sets LastChange and Seen. Seen marks the values, and after a dot the latest change. With the values alone, a form that
// is sent again would undo the work of a colleague who has just restored them.
func (k *KindLimits) addChanges(latestFirst []audit.Act) {
	k.Seen = mark("limits", fmt.Sprint(k.Limits))
	if len(latestFirst) == 0 {
		return
	}
	last := latestFirst[0]
	k.LastChange = new(newAct(last))
	simultaneous := slices.DeleteFunc(slices.Clone(latestFirst), func(a audit.Act) bool { return !a.At.Equal(last.At) })
	k.Seen += "." + mark("limits", fmt.Sprint(last.At.UnixMicro(), len(simultaneous)))
}

// isAsSeen reports whether nothing has changed since an earlier Seen. A change that is no longer among the newest acts is no news.
func (k KindLimits) isAsSeen(seen string) bool {
	values, _, _ := strings.Cut(seen, ".")
	return k.Seen == seen || k.Seen == values
}

package console

import (
	"context"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/ops"
)

// The page of the named limits only shows them, so every operator may see it. Their forms are those of job kinds.
var namedLimitsRoute = route{get: showNamedLimits}

// namedLimitLink leads to a limit or to one of its keys. Without a subject, it leads to all limits.
func namedLimitLink(subject countersign.Subject) string {
	return link("page", "named-limits", "subject", string(subject))
}

// A namedLimitsPage is the data of named.html.
type namedLimitsPage struct {
	Limits   []namedLimit
	IsChosen bool // it has only the limit of a subject
}

// A namedLimit is a limit as the page shows it.
type namedLimit struct {
	Name, Kinds string
	Subject     countersign.Subject
	EventStore  string // empty for the default
	PerKey      bool
	AtLeast     bool
	Summary     string // of its keys
	Rows        []limitRow
}

// A limitRow is the whole of a limit, or one key.
type limitRow struct {
	kindLimits
	Title, Running    string
	IsFull, MayChange bool
	IsEachKey         bool // it has the values for the keys, and no state
}

func showNamedLimits(r *request) (response, error) {
	subject := countersign.Subject(r.query.Get("subject"))
	address, isLimit := inspect.ParseLimitSubject(subject)
	if key := r.query.Get("key"); isLimit && key != "" {
		address = address.WithKey(key)
		subject = address.Subject()
	}
	all, err := r.store.namedLimits(r.Context(), subject)
	if err != nil {
		return response{}, err
	}
	data := namedLimitsPage{IsChosen: isLimit}
	for _, l := range all {
		data.Limits = append(data.Limits, r.namedLimit(l, address.HasKey))
	}
	return response{template: "named", title: "Named limits", section: listLink(countersign.TriggerSubject), data: data}, nil
}

func (r *request) namedLimit(l ops.NamedLimit, isOneKey bool) namedLimit {
	labels := make([]string, len(l.Kinds))
	for i, trigger := range l.Kinds {
		labels[i] = inspect.Label(trigger)
	}
	shown := namedLimit{Name: l.Name, Kinds: strings.Join(labels, ", "), Subject: l.Subject, PerKey: l.PerKey, AtLeast: l.AtLeast}
	if l.EventStore != countersign.DefaultScope().EventStore {
		shown.EventStore = l.EventStore
	}
	number := func(n int) string { return backlog.Number(n, l.AtLeast) }
	addRow := func(u ops.LimitUse, title, running string, isEachKey bool) {
		row := limitRow{kindLimits: kindLimitsOf(u), Title: title, Running: running, IsFull: u.IsFull, MayChange: r.operator.MayChangeLimits, IsEachKey: isEachKey}
		shown.Rows = append(shown.Rows, row)
	}
	switch {
	case !l.PerKey:
		addRow(l.LimitUse, "All jobs", formatNumber(l.Running), false)
	case !isOneKey:
		addRow(l.LimitUse, "Each key", number(l.Running), true)
		shown.Summary = "Keys: " + number(l.ActiveKeys) + " active, " + number(l.FullKeys) + " full, " + number(l.PausedKeys) + " paused."
	}
	for _, key := range l.Keys {
		addRow(key, key.Key, formatNumber(key.Running), false)
	}
	return shown
}

// limitButton leads from the waiting jobs of a place to their limit.
func limitButton(p ops.Place) button {
	address := inspect.LimitAddress{EventStore: p.Scope.EventStore, Name: p.Limit}
	return button{Label: "See the limit", URL: namedLimitLink(address.Subject()), IsPrimary: true}
}

func (s operatorStore) namedLimits(ctx context.Context, subject countersign.Subject) ([]ops.NamedLimit, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	return ops.ReadNamedLimits(ctx, s.shown, subject)
}

// limitUses returns the limits of the job kinds of a filter, or else the named limit or the key that its Trigger names.
func (s operatorStore) limitUses(ctx context.Context, f ops.Filter) (uses []ops.LimitUse, err error) {
	address, isNamed := inspect.ParseLimitSubject(f.Trigger)
	if !isNamed {
		kinds, err := s.limits(ctx, f)
		for _, k := range kinds {
			uses = append(uses, ops.LimitUse{KindLimits: k})
		}
		return uses, err
	}
	all, err := s.namedLimits(ctx, f.Trigger)
	switch {
	case err != nil:
		return nil, err
	case address.HasKey:
		return all[0].Keys, nil
	}
	return []ops.LimitUse{all[0].LimitUse}, nil
}

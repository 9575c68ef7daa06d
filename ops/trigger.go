package ops

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/operating/ratetext"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/trigger"
)

func triggerItem(scope countersign.Scope, t occurrence.TriggerStatus) Item {
	i := Item{Subject: triggerSubject(scope, t.Trigger), State: stateActive, Actions: []Action{Pause}, Name: t.Trigger, Tenant: scope.Namespace}
	i.Title = fmt.Sprintf("%d waiting, %d of at most %d running, %d quarantined",
		t.Counts[occurrence.Waiting], t.Counts[occurrence.InProgress], t.Settings.LiveLeases, t.Counts[occurrence.Quarantined])
	if name, isFlow := jobstep.FlowName(t.Trigger); isFlow {
		i.Flow = name
		i.Title = fmt.Sprintf("%s: %d waiting, %d of at most %d running",
			inspect.Label(t.Trigger), t.Counts[occurrence.Waiting], t.Counts[occurrence.InProgress], t.Settings.LiveLeases)
	}
	if rate := t.Settings.RateLimit; rate != (occurrence.RateLimit{}) {
		i.Title += ", rate limit " + ratetext.Limit(rate)
	}
	if t.Settings.Paused.Operator != "" {
		i.State = statePaused
		i.Since = t.Settings.Paused.At
		i.Actions = []Action{Resume}
	}
	return i
}

// readTrigger returns a trigger with the act that has paused it, or an [*UnknownSubjectError].
func (l *look) readTrigger(ctx context.Context, scope countersign.Scope, name string) (Item, occurrence.Act, error) {
	all, err := l.db.ReadQueue(port.WithSurvey(ctx), scope) // it counts no finished jobs
	if err != nil {
		return Item{}, occurrence.Act{}, err
	}
	for _, status := range all {
		if status.Trigger == name {
			return triggerItem(scope, status), status.Settings.Paused, nil
		}
	}
	subject := triggerSubject(scope, name)
	registered, err := l.db.ReadTriggers(ctx, trigger.ReadTriggers{EventStore: scope.EventStore, ID: name})
	if err != nil {
		return Item{}, occurrence.Act{}, err
	}
	if len(registered) == 0 {
		return Item{}, occurrence.Act{}, &UnknownSubjectError{Subject: subject}
	}
	// It has neither jobs nor settings.
	return Item{Subject: subject, State: stateActive, Actions: []Action{Pause}, Name: name, Tenant: scope.Namespace}, occurrence.Act{}, nil
}

// triggerItems returns the triggers of some queues that have a name, or all of them. In a survey, the queues share their reads.
func (l *look) triggerItems(ctx context.Context, scopes []countersign.Scope, name string) ([]Item, error) {
	focus := make(map[countersign.Scope]bool, len(scopes))
	for _, scope := range scopes {
		focus[scope] = true
	}
	ctx = port.Mark(ctx, func(m *port.Marks) { m.Focus = focus })
	items := []Item{}
	for _, scope := range scopes {
		triggers, err := l.db.ReadQueue(ctx, scope)
		if err != nil {
			return nil, err
		}
		for _, t := range triggers {
			if name == "" || inspect.IsNamed(t.Trigger, name) {
				items = append(items, triggerItem(scope, t))
			}
		}
	}
	return items, nil
}

func triggerParts(ctx context.Context, l *look, f Filter) ([]part, error) {
	if f.Kind == "" { // a pause is somebody's decision
		return nil, nil
	}
	scopes, name, err := queuesOf(ctx, l, f)
	return []part{{countersign.TriggerSubject, func(ctx context.Context, after string, limit int) (items []Item, next string, err error) {
		// Counting is what costs, so it reads only as many queues as fill the page.
		unread := queuesFrom(scopes, countersign.Subject(after))
		for n := limit + 2; len(unread) > 0 && len(items) <= limit; n *= 4 {
			some := unread[:min(n, len(unread))]
			unread = unread[len(some):]
			found, err := l.triggerItems(ctx, some, name)
			if err != nil {
				return nil, "", err
			}
			found = slices.DeleteFunc(found, func(i Item) bool { return i.Subject <= countersign.Subject(after) || (name != "" && i.Name != name) })
			items = append(items, keepState(f.keep(found), string(f.State))...)
		}
		slices.SortFunc(items, compareSubjects)
		items, next = firstItems(items, limit)
		return items, next, nil
	}}}, err
}

// queuesFrom returns the queues that can have a trigger whose subject is greater than after, in the order of these subjects.
func queuesFrom(scopes []countersign.Scope, after countersign.Subject) []countersign.Scope {
	prefixes := make(map[countersign.Scope]string, len(scopes))
	var from []countersign.Scope
	for _, scope := range scopes {
		prefix := string(triggerSubject(scope, ""))
		if prefix > string(after) || strings.HasPrefix(string(after), prefix) {
			prefixes[scope] = prefix
			from = append(from, scope)
		}
	}
	slices.SortFunc(from, func(a, b countersign.Scope) int { return strings.Compare(prefixes[a], prefixes[b]) })
	return from
}

// keepState returns the items that are in a state, or all of them if it is empty.
func keepState(items []Item, state string) []Item {
	return slices.DeleteFunc(items, func(i Item) bool { return state != "" && i.State != state })
}

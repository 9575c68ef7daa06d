package record

import (
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/operating/ratetext"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/trigger"
)

// SeenOfInheritedPause is the token of a job kind whose pause ends with a resume in any tenant.
const SeenOfInheritedPause = "inherited"

// TriggerItem returns the item of a job kind in one queue.
func TriggerItem(scope countersign.Scope, t occurrence.TriggerStatus) model.Item {
	i := model.Item{Subject: TriggerSubject(scope, t.Trigger), State: StateActive, Actions: []model.Action{model.Pause}, Name: t.Trigger, Tenant: scope.Namespace}
	waiting, running := backlog.CountJobs(t)
	number := func(n int) string { return backlog.Number(n, backlog.HasCutCount(t)) }
	counts := fmt.Sprintf("%s waiting, %s of at most %d running", number(waiting), number(running), t.Settings.LiveLeases)
	if t.Settings.LiveLeases == occurrence.Unlimited {
		counts = fmt.Sprintf("%s waiting, %s running (unlimited)", number(waiting), number(running))
	}
	i.Title = counts + ", " + number(t.Counts[occurrence.Quarantined]) + " quarantined"
	if name, isFlow := jobstep.FlowName(t.Trigger); isFlow {
		i.Flow = name
		i.Title = inspect.Label(t.Trigger) + ": " + counts
	}
	if rate := t.Settings.RateLimit; rate != (occurrence.RateLimit{}) {
		i.Title += ", rate limit " + ratetext.Limit(rate)
	}
	if t.Settings.Paused.Operator != "" {
		i.State = StatePaused
		i.Since = t.Settings.Paused.At
		i.Actions = []model.Action{model.Resume}
	}
	if reserved.IsInheritedPause(t.Settings.Paused.Operator) {
		i.Seen = SeenOfInheritedPause
	}
	return i
}

// ReadTrigger returns a trigger with the act that has paused it, or [ErrUnknown].
func (v *View) ReadTrigger(ctx context.Context, scope countersign.Scope, name string) (model.Item, occurrence.Act, error) {
	all, err := v.DB.ReadQueue(port.WithSurvey(ctx), scope) // it counts no finished jobs
	if err != nil {
		return model.Item{}, occurrence.Act{}, err
	}
	for _, status := range all {
		if status.Trigger == name {
			return TriggerItem(scope, status), status.Settings.Paused, nil
		}
	}
	subject := TriggerSubject(scope, name)
	registered, err := v.DB.ReadTriggers(ctx, trigger.ReadTriggers{EventStore: scope.EventStore, ID: name})
	if err != nil {
		return model.Item{}, occurrence.Act{}, err
	}
	if len(registered) == 0 {
		return model.Item{}, occurrence.Act{}, v.UnknownError(subject)
	}
	// It has neither jobs nor settings.
	return model.Item{Subject: subject, State: StateActive, Actions: []model.Action{model.Pause}, Name: name, Tenant: scope.Namespace}, occurrence.Act{}, nil
}

// TriggerItems returns the triggers of some queues that have a name, or all of them. In a survey, the queues share their reads.
func (v *View) TriggerItems(ctx context.Context, scopes []countersign.Scope, name string) ([]model.Item, error) {
	focus := make(map[countersign.Scope]bool, len(scopes))
	for _, scope := range scopes {
		focus[scope] = true
	}
	ctx = port.Mark(ctx, func(m *port.Marks) { m.Focus = focus })
	items := []model.Item{}
	for _, scope := range scopes {
		triggers, err := v.DB.ReadQueue(ctx, scope)
		if err != nil {
			return nil, err
		}
		for _, t := range triggers {
			if name == "" || inspect.IsNamed(t.Trigger, name) {
				items = append(items, TriggerItem(scope, t))
			}
		}
	}
	return items, nil
}

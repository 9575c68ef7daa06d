package record

import (
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/operating/ratetext"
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

// FindTriggerStatus returns the unfinished jobs of a trigger. It finds none that has neither jobs nor settings.
func (v *View) FindTriggerStatus(ctx context.Context, scope countersign.Scope, name string) (_ occurrence.TriggerStatus, found bool, _ error) {
	b, err := v.Reader.Backlog(ctx, inspect.ReadBacklog{Triggers: true, Scopes: []countersign.Scope{scope}})
	for _, queue := range b.Queues {
		for _, t := range queue.Triggers {
			if t.Trigger == name {
				return t.TriggerStatus, true, nil
			}
		}
	}
	return occurrence.TriggerStatus{}, false, err
}

// ReadTrigger returns a trigger with the act that has paused it, or [ErrUnknown].
func (v *View) ReadTrigger(ctx context.Context, scope countersign.Scope, name string) (model.Item, occurrence.Act, error) {
	status, found, err := v.FindTriggerStatus(ctx, scope, name)
	if err != nil {
		return model.Item{}, occurrence.Act{}, err
	}
	if found {
		return TriggerItem(scope, status), status.Settings.Paused, nil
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

// TriggerItems returns the triggers of some queues that have a name, or all of them.
func (v *View) TriggerItems(ctx context.Context, scopes []countersign.Scope, name string) ([]model.Item, error) {
	b, err := v.Reader.Backlog(ctx, inspect.ReadBacklog{Triggers: true, Scopes: scopes})
	if err != nil {
		return nil, err
	}
	items := []model.Item{}
	for _, queue := range b.Queues {
		for _, t := range queue.Triggers {
			if name == "" || inspect.IsNamed(t.Trigger, name) {
				items = append(items, TriggerItem(queue.Scope, t.TriggerStatus))
			}
		}
	}
	return items, nil
}

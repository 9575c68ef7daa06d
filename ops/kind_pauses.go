package ops

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/ops/internal/decision"
	"github.com/countersign/countersign/store"
)

// A KindPause pauses a job kind in each tenant that gets its first job of the kind. Any [Resume] of the kind ends it,
// also in the tenants that have got it in this way.
type KindPause struct {
	EventStore string    `json:"event_store"`
	Trigger    string    `json:"trigger"`
	Operator   string    `json:"operator"`
	Reason     string    `json:"reason"`
	Since      time.Time `json:"since,omitzero"`
}

// ListKindPauses returns the job kinds that are paused for new tenants, in the order of their names.
func ListKindPauses(ctx context.Context, db store.Backend) ([]KindPause, error) {
	p, err := reachKindPauses(ctx, db)
	if p == nil {
		return nil, err
	}
	all, err := p.ListKindPauses(ctx)
	return chooseKinds(all, Filter{}), err
}

// DoForNewTenants completes a [Pause] or a [Resume] of the job kinds that a filter finds. Call it after [DoAll], also
// if the filter has found nothing. It returns the kinds whose [KindPause] it has begun or ended, and with DryRun it
// changes nothing. It ignores other actions, and a store that is not built on the library's engine.
//
// A pause begins only if the filter chooses no tenant and no time. It also takes the tenants whose first job has come
// since the preview. It misses one whose first job is in a transaction that is open during the call. It knows a
// kind from its registration, which comes with its first job, or from a process that [ReadProcesses] lists.
func DoForNewTenants(ctx context.Context, db store.Backend, d Decision, f Filter) ([]KindPause, error) {
	if !concernsNewTenants(d.Action, f) {
		return nil, nil
	}
	p, err := reachKindPauses(ctx, db)
	if p == nil {
		return nil, err
	}
	var all []inspect.KindPause
	change := p.EndKindPause
	if d.Action == Pause {
		change = p.BeginKindPause
		all, err = listKnownKinds(ctx, db, p)
	} else {
		all, err = p.ListKindPauses(ctx)
	}
	chosen := chooseKinds(all, f)
	if err != nil || d.DryRun {
		return chosen, err
	}
	if err := decision.CheckForAll(d, len(chosen)); err != nil {
		return nil, err
	}
	for i, kind := range chosen {
		kind.Operator, kind.Reason = d.Operator, d.Reason
		if err := change(ctx, inspect.KindPause(kind)); err != nil {
			return chosen[:i], err
		}
	}
	return chosen, nil
}

// listKnownKinds returns the kinds that are registered, and those that a listed process handles. A worker registers
// none, so a kind that was just deployed is known only from its process.
func listKnownKinds(ctx context.Context, db store.Backend, p inspect.KindPauses) ([]inspect.KindPause, error) {
	registered, err := p.ListRegisteredKinds(ctx)
	if err != nil {
		return nil, err
	}
	list, err := ReadProcesses(ctx, db)
	if err != nil {
		return nil, err
	}
	known := map[inspect.KindPause]bool{}
	for _, kind := range registered {
		known[kind] = true
	}
	for _, process := range list.Processes {
		for _, duty := range process.Duties {
			if duty.Kind != TriggerPlace || duty.Scope.EventStore == "" {
				continue
			}
			for _, name := range duty.Names {
				known[inspect.KindPause{EventStore: duty.Scope.EventStore, Trigger: name}] = true
			}
		}
	}
	return slices.Collect(maps.Keys(known)), nil
}

func concernsNewTenants(a Action, f Filter) bool {
	if f.Kind != countersign.TriggerSubject || f.Error != "" {
		return false
	}
	if a == Resume {
		return f.Tenant == "" || f.Name != "" || f.Trigger != ""
	}
	return a == Pause && f.Tenant == "" && f.Trigger == "" && f.Since.IsZero() && f.Until.IsZero() && f.State != "paused"
}

// reachKindPauses returns nil if db has none that the caller may see.
func reachKindPauses(ctx context.Context, db store.Backend) (inspect.KindPauses, error) {
	if err := check(ctx, db); err != nil {
		return nil, err
	}
	s := storeOf(db)
	if s.HasTenant() {
		return nil, nil
	}
	pauses, _ := port.Of(s.DB).(inspect.KindPauses)
	return pauses, nil
}

func chooseKinds(all []inspect.KindPause, f Filter) (chosen []KindPause) {
	_, names, _ := f.Trigger.Parse()
	for _, p := range all {
		isNamed := f.Name == "" || inspect.IsNamed(p.Trigger, f.Name)
		isOfTrigger := f.Trigger == "" || len(names) == 3 && names[0] == p.EventStore && names[2] == p.Trigger
		if isNamed && isOfTrigger && !p.Since.Before(f.Since) && (f.Until.IsZero() || p.Since.Before(f.Until)) {
			chosen = append(chosen, KindPause(p))
		}
	}
	slices.SortFunc(chosen, func(a, b KindPause) int {
		return cmp.Or(cmp.Compare(a.Trigger, b.Trigger), cmp.Compare(a.EventStore, b.EventStore))
	})
	return chosen
}

// backlogOfPause returns the line of [Status].
func backlogOfPause(p KindPause) Backlog {
	name := inspect.Label(p.Trigger)
	if p.EventStore != countersign.DefaultScope().EventStore {
		name += " in " + p.EventStore
	}
	return Backlog{Kind: "pause", Name: name, Note: "new tenants are paused by " + p.Operator + ": " + p.Reason}
}

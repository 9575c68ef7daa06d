package claims

import (
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/engine/internal/claims/lease"
	"github.com/countersign/countersign/store/engine/internal/claims/search"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/maintenance"
)

// A scopeState is what a process remembers between its polls of one scope. Losing it costs time, and no work. Each part has its own lock.
type scopeState struct {
	scope   countersign.Scope
	search  *search.State
	history lease.History
	tasks   maintenance.Progress
}

// A Cache has the state of each scope, for all handles of a process on one database. The zero value is empty.
type Cache struct {
	scopes jobqueue.PerScope[scopeState]

	limits      limits.Hints
	definitions limits.Definitions
	unusedKeys  maintenance.KeySweep
}

func (cl *Claimer) stateOf(scope countersign.Scope) *scopeState {
	return cl.cache.scopes.Of(scope, func() *scopeState { return &scopeState{scope: scope, search: search.NewState(cl.views.Of(scope))} })
}

// SourceOf returns what the searches of a scope read and remember.
func (cl *Claimer) SourceOf(scope countersign.Scope) search.Source {
	state := cl.stateOf(scope)
	return search.Source{Handle: cl.handle, Limits: &cl.cache.limits, Kinds: cl.OpenKinds(), State: state.search, Observer: cl.tasksOf(state)}
}

func (cl *Claimer) tasksOf(state *scopeState) maintenance.Jobs {
	return maintenance.Jobs{Handle: cl.handle, Scope: state.scope, Limits: &cl.cache.limits, Progress: &state.tasks, Keys: &cl.cache.unusedKeys}
}

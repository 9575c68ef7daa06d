package claims

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/engine/internal/claims/lease"
	"github.com/countersign/countersign/store/engine/internal/claims/search"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// A scopeState is what a process remembers between its polls of one scope. Losing it costs time, and no work. Each part has its own lock.
type scopeState struct {
	scope   countersign.Scope
	search  *search.State
	history lease.History
	times   timeSweep
	clock   clockRepair
	giveUps giveUpSweeps
}

// A Cache has the state of each scope, for all handles of a process on one database. The zero value is empty.
type Cache struct {
	scopes jobqueue.PerScope[scopeState]

	limits      limits.Hints
	definitions limits.Definitions
	unusedKeys  limits.Sweep
}

func (cl *Claimer) stateOf(scope countersign.Scope) *scopeState {
	return cl.cache.scopes.Of(scope, func() *scopeState { return &scopeState{scope: scope, search: search.NewState(cl.views.Of(scope))} })
}

// SourceOf returns what the searches of a scope read and remember.
func (cl *Claimer) SourceOf(scope countersign.Scope) search.Source {
	state := cl.stateOf(scope)
	return search.Source{Handle: cl.handle, Limits: &cl.cache.limits, State: state.search, Observer: sweeper{cl, state}}
}

// A sweeper lets the sweeps that go by the store's time learn it from the searches, so that they need no read for that.
type sweeper struct {
	claimer *Claimer
	state   *scopeState
}

// SawTime implements [search.Observer].
func (s sweeper) SawTime(ctx context.Context, now time.Time) error {
	s.state.clock.watch.See(now)
	if err := s.claimer.sweepTimes(ctx, s.state, now); err != nil {
		return err
	}
	return s.claimer.sweepKeys(ctx, s.state.scope.EventStore, now)
}

// SawLaterJob implements [search.Observer].
func (s sweeper) SawLaterJob(job schema.OccurrenceRow, now time.Time) {
	s.state.clock.noteJob(job, now)
}

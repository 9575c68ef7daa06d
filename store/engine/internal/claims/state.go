package claims

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A scopeState is what a process remembers between its polls of one scope. Losing it costs time, and no work.
type scopeState struct {
	scope    countersign.Scope
	view     *jobqueue.ViewCache
	times    timeSweep       // has its own lock
	history  history         // has its own locks
	warnings defaultWarnings // has its own lock
	clock    clockRepair     // has its own locks

	claimsWithRoom atomic.Int64 // see named_search.go

	mu sync.Mutex // guards the other fields, and is never held during a read

	// hints are kept by the triggers that claims ask for: see hintsKey.
	hints     map[string]claimHints
	updates   uint64 // of the hints so far
	rotations map[schema.QueueTriggerKey]*keyRotation
}

// maxHints bounds the memory if claims keep changing, as those of a worker do that has only extra places left.
const maxHints = 100

// A Cache has the state of each scope, for all handles of a process on one database. The zero value is empty.
type Cache struct {
	scopes jobqueue.PerScope[scopeState]

	limits      limits.Hints
	definitions limits.Definitions
	unusedKeys  limits.Sweep
}

func (cl *Claimer) stateOf(scope countersign.Scope) *scopeState {
	return cl.cache.scopes.Of(scope, func() *scopeState { return &scopeState{scope: scope, view: cl.views.Of(scope)} })
}

// claimHints are what the claims for the same triggers pass on to each other. The zero value is always valid.
type claimHints struct {
	large    *largeScope    // nil until the scope has turned out to be large
	times    probeTimes     // of full probes
	shortcut shortcut       // it is ignored after its time
	giveUps  *giveUpSweep   // nil before its first step
	pending  pendingBatches // only if the database has partitions

	lastUpdate uint64 // by scopeState.updates
}

func hintsKey(triggers []string) string { return strings.Join(triggers, "\x00") }

func (s *scopeState) hintsOf(triggers []string) claimHints {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hints[hintsKey(triggers)]
}

func (s *scopeState) updateHints(triggers []string, change func(*claimHints)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	name := hintsKey(triggers)
	hints, isKnown := s.hints[name]
	if !isKnown && len(s.hints) >= maxHints {
		s.dropOldestHints()
	}
	change(&hints)
	s.updates++
	hints.lastUpdate = s.updates
	txn.Put(&s.hints, name, hints)
}

// dropOldestHints needs s.mu.
func (s *scopeState) dropOldestHints() {
	byAge := func(a, b string) int { return cmp.Compare(s.hints[a].lastUpdate, s.hints[b].lastUpdate) }
	delete(s.hints, slices.MinFunc(slices.Collect(maps.Keys(s.hints)), byAge))
}

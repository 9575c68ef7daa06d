package claims

import (
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A scopeState is what a process remembers between its polls of one scope. Losing it costs time, and no work.
type scopeState struct {
	scope countersign.Scope
	view  *jobqueue.ViewCache
	sweep jobSweep    // has its own lock, which comes before mu
	busy  busyJobs    // has its own lock
	clock clockRepair // has its own locks

	jobBytes atomic.Int64 // see [remoteWorker]

	mu sync.Mutex // guards the other fields, and is never held during a read

	// hints are kept by the triggers that claims ask for: see hintsKey.
	hints map[string]claimHints
	// unindexed are the triggers whose first jobs are missing from the wake index, with the Unix time in µs when one is due. A
	// trigger stays until a probe or the sweep finds its first jobs indexed or gone.
	unindexed map[schema.QueueTriggerKey]int64
	// ordered are the triggers that were seen with ready jobs, which can be blocked ones. The sweep checks their order keys in its
	// next round. The values are its cursors, and are all empty.
	ordered map[schema.QueueTriggerKey]string
	// hasStranded says that all unfinished jobs of one of them are blocked, so the sweep must not wait.
	hasStranded bool
}

// maxHints bounds the memory of programs whose claims keep changing.
const maxHints = 100

// A Cache has the state of each scope, for all handles of a process on one database. The zero value is empty.
type Cache struct{ scopes jobqueue.PerScope[scopeState] }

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
	hints := s.hints[name]
	change(&hints)
	if len(s.hints) >= maxHints {
		clear(s.hints)
	}
	txn.Put(&s.hints, name, hints)
}

// dueUnindexed returns the wanted triggers among the unindexed ones that are due, and how long it takes until the next one is.
func (s *scopeState) dueUnindexed(isWanted func(trigger string) bool, now time.Time) (due []schema.QueueTriggerKey, next time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	next = time.Hour
	for key, at := range s.unindexed {
		switch {
		case !isWanted(key.Trigger):
		case at <= now.UnixMicro():
			due = append(due, key)
		default:
			next = min(next, time.UnixMicro(at).Sub(now))
		}
	}
	return due, next
}

// noteUnindexed takes the first jobs of some triggers, and notes which triggers the wake index would miss. It reports whether one
// of them is due, and was not known to be.
func (s *scopeState) noteUnindexed(keys []schema.QueueTriggerKey, heads []schema.OccurrenceRow, now time.Time) (hasFound bool) {
	missing := map[schema.QueueTriggerKey]int64{}
	for _, row := range heads {
		if row.IsBlocked() || row.HasRightWake(s.scope.EventStore, now) {
			continue
		}
		at := row.At
		if row.Phase == schema.Ready {
			at = 0
		}
		if earlier, ok := missing[row.QueueTrigger()]; !ok || at < earlier {
			missing[row.QueueTrigger()] = at
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, key := range keys {
		at, isMissing := missing[key]
		if !isMissing {
			delete(s.unindexed, key)
			continue
		}
		before, wasKnown := s.unindexed[key]
		wasDue := wasKnown && before <= now.UnixMicro()
		hasFound = hasFound || (at <= now.UnixMicro() && !wasDue)
		txn.Put(&s.unindexed, key, at)
	}
	return hasFound
}

// noteOrdered takes the first jobs of some triggers, and notes the triggers that can have blocked jobs.
func (s *scopeState) noteOrdered(heads []schema.OccurrenceRow) {
	phases := map[schema.QueueTriggerKey]int{}
	for _, row := range heads {
		phases[row.QueueTrigger()]++
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, row := range heads {
		if row.Phase == schema.Ready {
			txn.Put(&s.ordered, row.QueueTrigger(), "")
			// Blocked jobs come last among the ready ones. So if the first is blocked, all are.
			isStranded := row.IsBlocked() && phases[row.QueueTrigger()] == 1
			s.hasStranded = s.hasStranded || isStranded
		}
	}
}

func (s *scopeState) hasOrdered() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.ordered) > 0
}

func (s *scopeState) takeOrdered() map[schema.QueueTriggerKey]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	ordered := s.ordered
	s.ordered = nil
	return ordered
}

func (s *scopeState) takeStranded() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	hasStranded := s.hasStranded
	s.hasStranded = false
	return hasStranded
}

package search

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A Source is what the searches of one scope work on.
type Source struct {
	Handle   *txn.Handle
	Limits   *limits.Hints
	Kinds    *jobqueue.OpenKinds // learns the rows that are read; can be nil
	State    *State
	Observer Observer
}

// An Observer learns what a search has seen of the store's clock.
type Observer interface {
	// SawTime is called whenever a search begins. An error ends that search.
	SawTime(ctx context.Context, now time.Time) error
	// SawLaterJob gets the first job of a section if it is not due.
	SawLaterJob(job schema.OccurrenceRow, now time.Time)
}

// A Search finds the triggers that come first for a claim, without a transaction. In a small scope it probes all triggers at once.
// In a large one it probes the first ones of the process's list: see large.go.
type Search struct {
	Source
	request occurrence.ClaimOccurrences

	// list is nil until the search has begun. In a small scope it is the search's own.
	list *DueList
	// large is nil in a small scope.
	large *largeSearch
	// fullKinds are those that a large search leaves out, because a named limit has no room for them.
	fullKinds []string
	// seen has the limits of the kinds as the process knew them when the search began. They divide the queues into lines.
	seen limits.Seen
	// book is nil until a trigger has needed it.
	book   *limits.Book
	rounds *KeyRounds
	// ExpectsRoom says that the search does not read named limits. MayExpectRoom allows that, until it begins again.
	expectsRoom, MayExpectRoom bool
	// shortcut is open if the probes take one. If they find nothing, the search begins again without it.
	shortcut shortcut

	// probed has the triggers that the search has probed. The value is nil if they have nothing to give.
	probed map[schema.QueueTriggerKey]*DueTrigger
	// timers has the first of the due jobs that the timed entries of the wake index have shown, for each trigger.
	timers map[schema.QueueTriggerKey]ListedTrigger
	// stalled are the first triggers that were set aside.
	stalled []ListedTrigger
	// draft is used only in a large scope.
	draft blockadeDraft
	// Inherited are the triggers with due jobs that probes have found with an inherited pause.
	Inherited []schema.QueueTriggerRow

	// Obstacles are for the report to the worker.
	Obstacles Obstacles
	// batchSize is how many triggers a batch needs. It grows if they turn out to be too few.
	batchSize int
	// ignoresLimits keeps the triggers that have due jobs but no room. It is for the lookout.
	ignoresLimits bool
	// Next is the least time after which a job becomes due, a lease ends or a limit lifts, of all that the search has seen. It is
	// at most an hour.
	Next time.Duration
}

// New returns a search that has not read anything yet.
func New(src Source, req occurrence.ClaimOccurrences, rounds *KeyRounds) *Search {
	s := &Search{Source: src, request: req, rounds: rounds, batchSize: max(req.Max, leastBatch), Next: time.Hour}
	if sc := src.State.hintsOf(req.Triggers).shortcut; time.Now().Before(sc.until) {
		s.shortcut = sc
	}
	return s
}

// NextBatches returns the batch that comes first, or none if nothing is left to claim. If the database has partitions, the batches
// of the next queues follow it.
func (s *Search) NextBatches(ctx context.Context) (batches []Batch, err error) {
	for {
		if s.list == nil {
			if err := s.begin(ctx); err != nil {
				return nil, err
			}
		}
		ranked := s.rankTriggers()
		if s.large != nil {
			hasLearnt, err := s.refine(ctx, ranked)
			if err != nil {
				return nil, err
			}
			if hasLearnt {
				continue
			}
		}
		turnsBefore := uint64(0) // that the earlier batches can use
		for _, triggers := range ranked {
			batches = append(batches, s.newBatch(triggers, turnsBefore))
			turnsBefore += occurrence.MaxClaims
		}
		if len(batches) == 0 && s.large != nil {
			s.keepBlockade()
		}
		if len(batches) > 0 || !s.shortcut.isOpen() {
			return batches, nil
		}
		s.Restart()
	}
}

// begin finds out whether the scope is small, and then probes all its triggers.
func (s *Search) begin(ctx context.Context) error {
	s.probed = map[schema.QueueTriggerKey]*DueTrigger{}
	s.seen = s.Limits.Of(s.request.Scope.EventStore)
	s.expectsRoom = s.MayExpectRoom && s.State.claimsWithRoom.Load() >= trustedAfter
	var p probe
	var began time.Time
	view, err := s.State.view.ReadSmall(ctx, s.Handle.DB, func(known jobqueue.View) []*driver.Read {
		p = s.newProbe(known, s.shortcut)
		began = time.Now()
		return []*driver.Read{&p.heads.Read, &p.leases.Read}
	})
	if err != nil {
		return err
	}
	took := time.Since(began)
	now, err := s.Handle.DB.Now(ctx)
	if err != nil {
		return err
	}
	if err := s.Observer.SawTime(ctx, now); err != nil {
		return err
	}
	if s.shortcut.isOpen() && now.Before(s.shortcut.storeTime) { // the clock was set back, so new leases can be below the bounds
		s.shortcut = shortcut{}
		return s.begin(ctx)
	}
	if view.IsLarge() {
		return s.beginLarge(ctx, view, now)
	}
	s.list = &DueList{}
	heads, err := completeHeads(ctx, s.Handle.DB, p.heads, p.shortcut)
	if err != nil {
		return err
	}
	s.noteProbe(view, p, heads, now)
	if err := s.applyLimits(ctx, view.Triggers, now); err != nil || s.shortcut.isOpen() {
		return err
	}
	return s.tryShortcut(ctx, view, heads, took, now)
}

const (
	// leastBatch is how many due triggers a batch has at least, if there are so many. Some may turn out to be full.
	leastBatch = 8
	// queuesPerSearch is how many batches a search makes at a time if the database has partitions.
	queuesPerSearch = 32
)

// A Batch is the triggers that one transaction of a claim locks. If each of them has a job to give, a claim needs no others.
type Batch struct {
	Triggers []DueTrigger    // in the order of their keys
	Outside  []RankedTrigger // those that come next
	// LeftOut is the highest priority of the queues that were left out because they can be on other servers, or math.MinInt.
	LeftOut int
	// IsOneOfMany says that the scope is large, and has due triggers for further batches.
	IsOneOfMany bool
	// These are those of the search.
	fullKinds   []string
	Seen        limits.Seen
	ExpectsRoom bool
}

// rankTriggers returns the first triggers of the list, for each batch: twice as many as it needs.
func (s *Search) rankTriggers() [][]RankedTrigger {
	n := 2 * s.batchSize
	if s.large == nil {
		n = s.list.len()
	}
	if s.Handle.Partition != nil {
		return s.list.firstByQueue(queuesPerSearch, n)
	}
	if ranked := s.list.first(n); len(ranked) > 0 {
		return [][]RankedTrigger{ranked}
	}
	return nil
}

// newBatch takes the first of some triggers, which were probed. In a small scope, it also takes all with due jobs that are ordered by
// time, because nothing tells their highest priority.
func (s *Search) newBatch(ranked []RankedTrigger, turnsBefore uint64) Batch {
	b := Batch{LeftOut: math.MinInt, fullKinds: s.fullKinds, Seen: s.seen, ExpectsRoom: s.expectsRoom}
	if s.Handle.Partition != nil {
		b.LeftOut = s.list.highestOutside(ranked[0].Key.Queue)
	}
	for i, t := range ranked {
		if i < s.batchSize || (s.large == nil && t.IsTimed) {
			due := *s.probed[t.Key]
			due.Standing = t.Standing
			due.LastTurn += turnsBefore
			b.Triggers = append(b.Triggers, due)
		} else {
			b.Outside = append(b.Outside, t)
		}
	}
	b.IsOneOfMany = s.large != nil && len(b.Outside) > 0
	slices.SortFunc(b.Triggers, func(a, b DueTrigger) int { return a.Key().Compare(b.Key()) })
	return b
}

// maxStalled is how many triggers that had due jobs but gave none are probed again by the next search. Any others wait until the
// scan of the wake index passes them, so that many paused or full triggers don't slow each claim down.
const maxStalled = 32

// SetAside takes a trigger out of the list that has due jobs, but can't give one now.
func (s *Search) SetAside(key schema.QueueTriggerKey) {
	s.probed[key] = nil
	s.draft.unexplained++
	if t, ok := s.list.remove(key); ok && len(s.stalled) < maxStalled {
		s.stalled = append(s.stalled, t)
	}
}

// GoOn follows a batch that has given nothing, and may give something after retryAfter. The next one is larger.
func (s *Search) GoOn(retryAfter time.Duration) {
	s.Next = min(s.Next, retryAfter)
	s.batchSize = min(2*s.batchSize, max(s.batchSize, s.list.len()))
}

// Restart lets the search begin again, without a shortcut.
func (s *Search) Restart() {
	s.RestoreStalled()
	s.list = nil
	s.large = nil
	s.book = nil
	s.MayExpectRoom = false
	s.shortcut = shortcut{}
}

// RestoreStalled ends the search. The triggers that it has set aside get their places back, because they can have room at any time.
func (s *Search) RestoreStalled() {
	for _, t := range s.stalled {
		s.list.offer(t)
	}
	s.stalled = nil
}

// Obstacles are the limits that a search has found in the way of due jobs.
type Obstacles struct {
	Full       map[jobhost.Limit]bool
	UntilToken time.Duration // the shortest wait for a rate limit, or 0
}

// NoteFull adds a limit. untilToken is 0 unless a rate or a pause is in the way.
func (o *Obstacles) NoteFull(limit jobhost.Limit, untilToken time.Duration) {
	txn.Put(&o.Full, limit, true)
	if untilToken > 0 && (o.UntilToken == 0 || untilToken < o.UntilToken) {
		o.UntilToken = untilToken
	}
}

// A State is what a process remembers between its searches of one scope. Losing it costs time, and no work.
type State struct {
	view           *jobqueue.ViewCache
	claimsWithRoom atomic.Int64 // see named.go

	mu sync.Mutex // guards the other fields, and is never held during a read

	// hints are kept by the triggers that claims ask for: see hintsKey.
	hints     map[string]claimHints
	updates   uint64 // of the hints so far
	rotations map[schema.QueueTriggerKey]*keyRotation
}

// NewState returns a state that has no hints yet.
func NewState(view *jobqueue.ViewCache) *State { return &State{view: view} }

// maxHints bounds the memory if claims keep changing, as those of a worker do that has only spare slots left.
const maxHints = 100

// claimHints are what the claims for the same triggers pass on to each other. The zero value is always valid.
type claimHints struct {
	large    *largeScope    // nil until the scope has turned out to be large
	times    probeTimes     // of full probes
	shortcut shortcut       // it is ignored after its time
	pending  pendingBatches // only if the database has partitions

	lastUpdate uint64 // by State.updates
}

func hintsKey(triggers []string) string { return strings.Join(triggers, "\x00") }

func (s *State) hintsOf(triggers []string) claimHints {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hints[hintsKey(triggers)]
}

func (s *State) updateHints(triggers []string, change func(*claimHints)) {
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
func (s *State) dropOldestHints() {
	byAge := func(a, b string) int { return cmp.Compare(s.hints[a].lastUpdate, s.hints[b].lastUpdate) }
	delete(s.hints, slices.MinFunc(slices.Collect(maps.Keys(s.hints)), byAge))
}

// NoteClaim follows a claim that has leased so many jobs. isHeldBack says that it has filled all named limits that it has met. It
// returns the list for the claim to correct, or nil in a small scope.
func (s *State) NoteClaim(req occurrence.ClaimOccurrences, b Batch, jobs int, isHeldBack bool) *DueList {
	s.updateHints(req.Triggers, func(h *claimHints) { h.times.claimed += jobs })
	if large := s.hintsOf(listName(req.Triggers, b.fullKinds)).large; large != nil {
		if !isHeldBack {
			jobs = 0
		}
		large.heldBackAt.Store(int64(jobs))
		return &large.list
	}
	return nil
}

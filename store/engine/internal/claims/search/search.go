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

// A search finds the kinds that a claim should take jobs from, without a transaction or a lock.
//
// # Steps
//
//  1. Probe the kinds: read the first job in each section of the due index, which tells whether a kind has a due job
//     (probe.go). In a small scope, one round trip probes all kinds. In a large scope, the process keeps a list of due
//     kinds, adds what a part of the wake index shows, and probes only the first ones (large.go).
//  2. Leave out the kinds that named limits hold back, and find the next limit keys that have room (named_limits.go).
//  3. Order the kinds by priority, and round-robin within a priority (duelist.go).
//  4. Make a batch of the first kinds, about one for each job that the worker asks for ([Search.newBatch]).
//  5. If the claim gets no job from that batch, it calls [Search.SetAside] and [Search.GoOn], and asks for the next
//     one.
//
// A large scope finds a job only by its entry in the wake index, and no claim reads a blocked job. So every write of a
// job sets its entry, and whoever ends a job unblocks the next one of its order key.
//
// An index of all ready jobs by priority and queue would make the list unnecessary. But each job would pay for its
// entry, and a claim would have to step over the backlogs of full kinds and of other workers.

// A Source has the database handle and the caches that the searches of one scope use.
type Source struct {
	Handle *txn.Handle
	Limits *limits.Hints
	// Kinds caches the kinds' rows that a search reads, for leasing jobs as they are recorded. It can be nil.
	Kinds    *jobqueue.OpenKinds
	State    *State
	Observer Observer
}

// An Observer is told the times that a search reads, so that maintenance tasks can notice a wrong clock without queries
// of their own.
type Observer interface {
	// SawTime receives the store's time whenever a search begins. An error ends that search.
	SawTime(ctx context.Context, now time.Time) error
	// SawLaterJob receives the first job of a section if that job is not due yet.
	SawLaterJob(job schema.OccurrenceRow, now time.Time)
}

// A Search finds the kinds with due jobs for one poll of a claim, best first. It is not safe for concurrent use.
type Search struct {
	Source
	request occurrence.ClaimOccurrences

	// list has the kinds that may have due jobs, best first. It is nil until the search has begun. In a large scope,
	// the searches of a process share it.
	list *DueList
	// probed has the result for each kind that the search has probed. It is nil for a kind that has no job to give.
	probed map[schema.QueueTriggerKey]*DueKind
	// batchSize is how many kinds a batch gets. It grows after each batch that has leased nothing.
	batchSize int
	// stalled are the first kinds that SetAside has removed from the list. RestoreStalled puts them back.
	stalled []ListedKind
	// shortcut lets the probes skip deleted index entries, if it is open. If they then find nothing, the search
	// restarts without it.
	shortcut shortcut

	// large has the state of a search in a large scope, and is nil in a small one.
	large *largeSearch
	// timers has, for each kind of a large scope, the best due job among the delayed jobs and expired leases that the
	// wake index has shown.
	timers map[schema.QueueTriggerKey]ListedKind
	// fullKinds are the kinds that a large search leaves out in all queues, because one of their named limits is full.
	fullKinds []string
	// draft collects the full limit keys that hold back the jobs of a large scope: see [blockade].
	draft blockadeDraft

	// seen has the named limits of each kind, as the process knew them when the search began.
	seen limits.Seen
	// book has what the search has read of named limits. It is nil until a kind needs it.
	book *limits.Book
	// rounds tracks how far the claim's polls have scanned the limit keys of each kind.
	rounds *KeyRounds
	// expectsRoom makes the search assume that no named limit is full, instead of reading the limits. The caller
	// allows that by setting MayExpectRoom, which Restart clears.
	expectsRoom, MayExpectRoom bool
	// ignoresLimits makes the search also return kinds whose limits are full. [FindAll] sets it.
	ignoresLimits bool

	// Inherited are the kinds with due jobs whose rows have a copy of a pause for all tenants. The caller checks
	// whether that pause has ended.
	Inherited []schema.QueueTriggerRow
	// Obstacles are the full limits that the search has met. The claim reports them to its worker.
	Obstacles Obstacles
	// Next is the shortest time until a job becomes due, a lease ends or a limit lifts, among all that the search has
	// seen. It is at most an hour.
	Next time.Duration
}

// New returns a search for the kinds that req asks for. It reads nothing until [Search.NextBatches] is called.
func New(src Source, req occurrence.ClaimOccurrences, rounds *KeyRounds) *Search {
	s := &Search{Source: src, request: req, rounds: rounds, batchSize: max(req.Max, minBatch), Next: time.Hour}
	if sc := src.State.hintsOf(req.Triggers).shortcut; time.Now().Before(sc.until) {
		s.shortcut = sc
	}
	return s
}

// NextBatches returns the best batch of kinds with due jobs, or none if nothing is left to claim. If the database has
// partitions, a batch has the kinds of one queue, and the batches of the next queues follow it.
func (s *Search) NextBatches(ctx context.Context) (batches []Batch, err error) {
	for {
		if s.list == nil {
			if err := s.begin(ctx); err != nil {
				return nil, err
			}
		}
		ranked := s.rankKinds()
		if s.large != nil {
			hasLearnt, err := s.refine(ctx, ranked)
			if err != nil {
				return nil, err
			}
			if hasLearnt {
				continue
			}
		}
		turnsBefore := uint64(0) // round-robin turns that the earlier batches can use
		for _, kinds := range ranked {
			batches = append(batches, s.newBatch(kinds, turnsBefore))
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

// begin makes the search's first read. In a small scope, that probes all kinds and fills s.list. In a large scope, it
// hands over to beginLarge.
func (s *Search) begin(ctx context.Context) error {
	s.probed = map[schema.QueueTriggerKey]*DueKind{}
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
	if s.shortcut.isOpen() && now.Before(s.shortcut.storeTime) {
		// The clock was set back, so new leases can be below the shortcut's bounds.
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
	s.applyProbe(view, p, heads, now)
	if err := s.applyLimits(ctx, view.Triggers, now); err != nil || s.shortcut.isOpen() {
		return err
	}
	if times := s.addProbeTime(took); times.areSlowerThan(times.fastest) {
		return s.tryShortcut(ctx, view, heads, times, now)
	}
	return nil
}

const (
	// minBatch is the smallest batch size, however few jobs a claim asks for, because some kinds may turn out to be
	// full.
	minBatch = 8
	// queuesPerSearch is how many batches a search makes at a time if the database has partitions.
	queuesPerSearch = 32
)

// A Batch is the kinds from which one transaction leases jobs. If each of them has a job to give, the claim needs no
// others.
type Batch struct {
	// Kinds are the kinds to claim from, sorted by key.
	Kinds []DueKind
	// Outside are the due kinds that rank next after the batch. The claim must not pass over their first jobs.
	Outside []RankedKind
	// LeftOut is the highest priority in the queues that were left out because they can be on other servers, or
	// math.MinInt if there are none.
	LeftOut int
	// IsOneOfMany reports that the scope is large, and has due kinds for further batches.
	IsOneOfMany bool
	// Seen has the named limits of each kind, as the process knew them when the search began.
	Seen limits.Seen
	// ExpectsRoom reports that the search has assumed that no named limit is full, without reading the limits.
	ExpectsRoom bool
	// fullKinds are the kinds that the search has left out because one of their named limits is full.
	fullKinds []string
}

// rankKinds returns the best kinds of the list, as one slice for each batch. A small scope returns all its due kinds,
// and a large one twice as many as a batch needs.
func (s *Search) rankKinds() [][]RankedKind {
	n := 2 * s.batchSize
	if s.large == nil {
		n = s.list.len()
	}
	if s.Handle.Partition != nil {
		return s.list.firstByQueue(queuesPerSearch, n)
	}
	if ranked := s.list.first(n); len(ranked) > 0 {
		return [][]RankedKind{ranked}
	}
	return nil
}

// newBatch makes a batch of the first batchSize kinds of ranked, which must have been probed. In a small scope, it also
// includes every kind whose due jobs are ordered by time, because its first job does not show its highest priority.
// turnsBefore is how many round-robin turns to leave for earlier batches.
func (s *Search) newBatch(ranked []RankedKind, turnsBefore uint64) Batch {
	b := Batch{LeftOut: math.MinInt, fullKinds: s.fullKinds, Seen: s.seen, ExpectsRoom: s.expectsRoom}
	if s.Handle.Partition != nil {
		b.LeftOut = s.list.highestOutside(ranked[0].Key.Queue)
	}
	for i, k := range ranked {
		if i < s.batchSize || (s.large == nil && k.IsTimed) {
			due := *s.probed[k.Key]
			due.Standing = k.Standing
			due.LastTurn += turnsBefore
			b.Kinds = append(b.Kinds, due)
		} else {
			b.Outside = append(b.Outside, k)
		}
	}
	b.IsOneOfMany = s.large != nil && len(b.Outside) > 0
	slices.SortFunc(b.Kinds, func(a, b DueKind) int { return a.Key().Compare(b.Key()) })
	return b
}

// maxStalled bounds how many kinds the next search probes again after they had due jobs but gave none. Any others wait
// until the scan of the wake index passes them, so that many paused or full kinds don't slow each claim down.
const maxStalled = 32

// SetAside removes a kind from this search because it can't give a job now, although it has due ones.
func (s *Search) SetAside(key schema.QueueTriggerKey) {
	s.probed[key] = nil
	s.draft.unexplained++
	if k, ok := s.list.remove(key); ok && len(s.stalled) < maxStalled {
		s.stalled = append(s.stalled, k)
	}
}

// GoOn prepares the search for another, larger batch after one that has leased nothing. retryAfter is when that batch
// may have a job to give.
func (s *Search) GoOn(retryAfter time.Duration) {
	s.Next = min(s.Next, retryAfter)
	s.batchSize = min(2*s.batchSize, max(s.batchSize, s.list.len()))
}

// Restart makes the next call of NextBatches read everything again, without a shortcut and without assuming that named
// limits have room.
func (s *Search) Restart() {
	s.RestoreStalled()
	s.list = nil
	s.large = nil
	s.book = nil
	s.MayExpectRoom = false
	s.shortcut = shortcut{}
}

// RestoreStalled puts the kinds that were set aside back into the list, because their limits can have room again at any
// time. Call it when the search ends.
func (s *Search) RestoreStalled() {
	for _, k := range s.stalled {
		s.list.offer(k)
	}
	s.stalled = nil
}

// Obstacles are the full limits that hold back due jobs, as a search or a claim has found them.
type Obstacles struct {
	Full       map[jobhost.Limit]bool
	UntilToken time.Duration // the shortest wait for a rate limit, or 0
}

// AddFull records that a limit holds back due jobs. untilToken is the time until its rate or pause lets a job start, or
// 0 if neither is in the way.
func (o *Obstacles) AddFull(limit jobhost.Limit, untilToken time.Duration) {
	txn.Put(&o.Full, limit, true)
	if untilToken > 0 && (o.UntilToken == 0 || untilToken < o.UntilToken) {
		o.UntilToken = untilToken
	}
}

// A State is what a process remembers between its searches of one scope. Losing it only slows down the next searches.
// It is safe for concurrent use.
type State struct {
	view *jobqueue.ViewCache
	// claimsWithRoom counts the claims in a row that no named limit has held back: see trustedAfter.
	claimsWithRoom atomic.Int64

	// mu guards the fields below. It is never held during a database read.
	mu sync.Mutex

	// hints has the hints for each set of kinds that claims ask for, under its hintsKey.
	hints map[string]claimHints
	// updates counts the changes of hints, so that the least recently changed ones can be dropped.
	updates   uint64
	rotations map[schema.QueueTriggerKey]*keyRotation
}

// NewState returns the empty search state of a scope. view caches that scope's queues and kinds.
func NewState(view *jobqueue.ViewCache) *State { return &State{view: view} }

// maxHints bounds how many sets of kinds a scope keeps hints for. A worker that has only spare slots left keeps
// changing the set that it asks for.
const maxHints = 100

// claimHints are what a search leaves for later searches that ask for the same kinds. The zero value is always valid.
type claimHints struct {
	// large has the shared list of due kinds. It is nil until the scope has turned out to be large.
	large *largeScope
	// times has the durations of recent probes that took no shortcut.
	times probeTimes
	// shortcut is where the next probes may start. It is ignored once it has expired.
	shortcut shortcut
	// pending has the batches that no claim has tried yet. Only a database with partitions has any.
	pending pendingBatches

	// lastUpdate is the value of State.updates when these hints were last changed.
	lastUpdate uint64
}

func hintsKey(kinds []string) string { return strings.Join(kinds, "\x00") }

// hintsOf returns a copy of the hints for the claims that ask for these kinds.
func (s *State) hintsOf(kinds []string) claimHints {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hints[hintsKey(kinds)]
}

// updateHints calls change, under s.mu, with the hints for the claims that ask for these kinds. It creates the hints if
// there are none.
func (s *State) updateHints(kinds []string, change func(*claimHints)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	name := hintsKey(kinds)
	hints, isKnown := s.hints[name]
	if !isKnown && len(s.hints) >= maxHints {
		s.dropOldestHints()
	}
	change(&hints)
	s.updates++
	hints.lastUpdate = s.updates
	txn.Put(&s.hints, name, hints)
}

// dropOldestHints deletes the hints that were changed least recently. The caller holds s.mu.
func (s *State) dropOldestHints() {
	byAge := func(a, b string) int { return cmp.Compare(s.hints[a].lastUpdate, s.hints[b].lastUpdate) }
	delete(s.hints, slices.MinFunc(slices.Collect(maps.Keys(s.hints)), byAge))
}

// CountClaim records how many jobs a claim has leased. isHeldBack reports that the claim has filled all named limits
// that it has met. It returns the shared list of due kinds for the claim to update, or nil in a small scope.
func (s *State) CountClaim(req occurrence.ClaimOccurrences, b Batch, jobs int, isHeldBack bool) *DueList {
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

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

// A search finds the job kinds that a claim should take jobs from, without a transaction or a lock. It covers a scope:
// one queue, or all queues of an event store. A scope is large if it has more than [jobqueue.SmallScope] kinds or
// queues.
//
// # Steps
//
//  1. Probe the kinds: read each kind's first ready, delayed and leased job, which tells whether the kind has a due job
//     (probe.go). In a small scope, one round trip probes all kinds. In a large scope, the process keeps a list of due
//     kinds, adds those that it finds in a part of the wake index (an index over the jobs of all kinds), and probes
//     only the first ones (large.go).
//  2. Leave out the kinds that named limits hold back. For per-key limits, find the next keys that let a job start
//     (named_limits.go).
//  3. Order the kinds by priority, and round-robin within a priority (duelist.go).
//  4. Make a batch of the first kinds, about one for each job that the worker asks for ([Search.newBatch]).
//  5. If the claim gets no job from that batch, it calls [Search.SetAside] and [Search.GoOn], and asks for the next
//     batch.
//
// In a large scope, a search finds a job only by its entry in the wake index. And no claim reads a job that is blocked
// behind an earlier one with its order key. So every write of a job sets its entry in that index, and whoever ends a
// job unblocks the next one of its order key.
//
// An index of all ready jobs by priority and queue would make the list of due kinds unnecessary. But each job would pay
// for its index entry, and a claim would have to step over the backlogs of kinds that are at their limits, and of kinds
// that only other workers handle.

// A Source has the database handle and the caches that the searches for due jobs use, in one queue or in all queues of
// an event store.
type Source struct {
	Handle *txn.Handle
	Limits *limits.Hints
	// Kinds caches the kinds' rows that a search reads, so that jobs can be leased as they are enqueued. It can be nil.
	Kinds    *jobqueue.OpenKinds
	State    *State
	Observer Observer
}

// An Observer receives the database's current time, and the jobs that are not due yet, from each search for due jobs.
// Maintenance tasks use it to notice a wrong clock without queries of their own.
type Observer interface {
	// SawTime receives the store's current time whenever a search for due jobs begins. An error ends that search.
	SawTime(ctx context.Context, now time.Time) error
	// SawLaterJob receives a kind's first ready, delayed or leased job if that job is not due yet.
	SawLaterJob(job schema.OccurrenceRow, now time.Time)
}

// A Search finds the kinds with due jobs for one poll of a claim, best first. It is not safe for concurrent use.
type Search struct {
	Source
	request occurrence.ClaimOccurrences

	// list has the job kinds that may have due jobs, best first. It is nil until the search has begun. If there are too
	// many kinds or queues to read them all in each poll, the searches of a process share the list.
	list *DueList
	// probed has the job kinds whose first due jobs the search has read, with those jobs. The value is nil if no job of
	// the kind can start now.
	probed map[schema.QueueTriggerKey]*DueKind
	// batchSize is how many job kinds the search hands to one claim transaction. It grows after each transaction that
	// has leased nothing.
	batchSize int
	// stalled are the job kinds that SetAside has removed from the list of due kinds, because none of their due jobs
	// can start now. RestoreStalled puts them back. There are at most maxStalled.
	stalled []ListedKind
	// shortcut has the index positions at which the search starts to read each job kind's due jobs, to skip the entries
	// of deleted rows. If it is zero, the search reads from the beginning. If the search finds no job after these
	// positions, it also reads again from the beginning.
	shortcut shortcut

	// large has the additional state of a search among too many kinds or queues to read them all in each poll. It is
	// nil in any other search.
	large *largeSearch
	// timers has, for each job kind, the due job that should run first among its delayed jobs and expired leases. The
	// jobs come from a scan of the index over all kinds' jobs. The search makes that scan only if there are too many
	// kinds or queues to read each one.
	timers map[schema.QueueTriggerKey]ListedKind
	// fullKinds are the job kinds that the search skips in every queue, because a limit that they share is full. It is
	// used only if there are too many kinds or queues to read each one.
	fullKinds []string
	// draft collects the limit keys that are at their limits and so hold back due jobs. If no due job can start for
	// that reason, later searches check only whether one of these keys has capacity again. It is used only if there are
	// too many job kinds or queues to read each one.
	draft blockadeDraft

	// seen has the named limits of each kind, as the process knew them when the search began.
	seen limits.Seen
	// book caches the rows and the usage of the named limits that the search has read. It is nil until a kind with such
	// limits needs it.
	book *limits.Book
	// rounds remembers which keys of per-key limits the claim's earlier polls have checked for free capacity, so that
	// this search can continue there.
	rounds *KeyRounds
	// If expectsRoom is set, the search saves a query: it assumes that no limit shared by job kinds is full. The search
	// sets it only if the caller has set MayExpectRoom. Restart clears MayExpectRoom.
	expectsRoom, MayExpectRoom bool
	// ignoresLimits makes the search also return kinds whose limits are full. [FindAll] sets it.
	ignoresLimits bool

	// Inherited has the rows of job kinds whose due jobs can't start because the kind was paused for all tenants. Such
	// a pause is copied into each tenant's row, and the copy can be out of date. The caller must check whether the
	// pause has ended.
	Inherited []schema.QueueTriggerRow
	// Obstacles are the full limits that the search has met. The claim reports them to its worker.
	Obstacles Obstacles
	// Next is the shortest time until a job becomes due, a lease ends or a limit lifts, among all that the search has
	// seen. It is at most an hour.
	Next time.Duration
}

// New returns a search for due jobs of the kinds that req asks for. It reads nothing until [Search.NextBatches] is
// called.
func New(src Source, req occurrence.ClaimOccurrences, rounds *KeyRounds) *Search {
	s := &Search{Source: src, request: req, rounds: rounds, batchSize: max(req.Max, minBatch), Next: time.Hour}
	if sc := src.State.hintsOf(req.Triggers).shortcut; time.Now().Before(sc.until) {
		s.shortcut = sc
	}
	return s
}

// NextBatches returns the batch of job kinds whose due jobs should be claimed first, or no batch if nothing is left to
// claim. If the database spreads its queues over several servers, a batch has the kinds of one queue, and the batches
// of the next queues follow it.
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
		// Each batch is leased by its own claim, which moves queues to the back of the round-robin order by giving them
		// higher positions. turnsBefore offsets those positions, so that they lie behind the ones that earlier batches
		// assign.
		turnsBefore := uint64(0)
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

// begin starts the search. If there are few job kinds and queues, it reads the first jobs of every kind, and puts the
// kinds with due jobs into s.list. Otherwise it calls beginLarge, which scans an index over all kinds' jobs.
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
		// The database's clock was set back. The search has started reading at cached index positions, and new leases
		// can now sort before those. Drop the positions, and read again from the start of the index.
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
	// minBatch is how many job kinds a search offers to a claim even if the worker asks for fewer jobs. The extra kinds
	// help if some turn out to be at their limits.
	minBatch = 8
	// queuesPerSearch is the maximum number of queues from which one search returns job kinds with due jobs. It applies
	// only if the queues are spread over several database servers, where each queue needs its own claim.
	queuesPerSearch = 32
)

// A Batch is the set of job kinds from which one claim transaction leases jobs. It has enough kinds to fill the
// worker's request if each kind has a job that can start.
type Batch struct {
	// Kinds are the kinds to claim from, sorted by key.
	Kinds []DueKind
	// Outside are the job kinds with due jobs that rank next, but did not fit into the batch. The claim compares its
	// jobs with their first jobs, so that it does not lease a job out of order.
	Outside []RankedKind
	// LeftOut is the highest priority of any due job in the other queues, or math.MinInt if there is none. It is set
	// only on a database with several servers, where a batch covers just one queue.
	LeftOut int
	// IsOneOfMany reports that there are too many kinds or queues to read them all in each poll, and that more kinds
	// have due jobs than this batch holds.
	IsOneOfMany bool
	// Seen has the named limits of each kind, as the process knew them when the search began.
	Seen limits.Seen
	// ExpectsRoom reports that the search has assumed that no named limit is full, without reading the limits.
	ExpectsRoom bool
	// fullKinds are the kinds that the search has left out because one of their named limits is full.
	fullKinds []string
}

// rankKinds returns the job kinds with due jobs in the order in which they should be claimed, as one slice for each
// claim transaction. If there are too many kinds or queues to read each one, a slice has at most twice s.batchSize
// kinds.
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

// newBatch returns the job kinds for one claim transaction: the first s.batchSize kinds of ranked. The search must have
// read their first jobs. turnsBefore is added to the positions that the claim gives queues in the round-robin order.
//
// If there are few kinds and queues, newBatch also adds every kind with due jobs that are not indexed by priority, such
// as delayed jobs. Such a kind may rank too low, because its first job need not have its highest priority.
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

// maxStalled is the maximum number of paused or full job kinds that one search leaves for the next search to check
// again. Rechecking many such kinds would slow down every claim. Any further kinds are found again by the ongoing scan
// over the jobs of all kinds.
const maxStalled = 32

// SetAside removes a job kind from this search, because none of its due jobs can start now.
func (s *Search) SetAside(key schema.QueueTriggerKey) {
	s.probed[key] = nil
	s.draft.unexplained++
	if k, ok := s.list.remove(key); ok && len(s.stalled) < maxStalled {
		s.stalled = append(s.stalled, k)
	}
}

// GoOn prepares the search to return a larger batch of job kinds, after a claim has leased nothing from the last batch.
// retryAfter is the time until a job of the last batch may be able to start.
func (s *Search) GoOn(retryAfter time.Duration) {
	s.Next = min(s.Next, retryAfter)
	s.batchSize = min(2*s.batchSize, max(s.batchSize, s.list.len()))
}

// Restart makes the next call of NextBatches search for due jobs from scratch. That call reads the index from its start
// instead of from cached positions, and reads the shared limits instead of assuming that they have capacity.
func (s *Search) Restart() {
	s.RestoreStalled()
	s.list = nil
	s.large = nil
	s.book = nil
	s.MayExpectRoom = false
	s.shortcut = shortcut{}
}

// RestoreStalled puts the job kinds that [Search.SetAside] has removed back into the list of due kinds, because their
// limits can let a job start again at any time. Call it when the search ends.
func (s *Search) RestoreStalled() {
	for _, k := range s.stalled {
		s.list.offer(k)
	}
	s.stalled = nil
}

// Obstacles are the full limits that hold back due jobs, as a search or a claim has found them.
type Obstacles struct {
	Full       map[jobhost.Limit]bool
	UntilToken time.Duration // the shortest time until a rate limit lets a due job start, or 0
}

// AddFull records that due jobs can't start because the given limit is full. If the limit is a rate limit or is paused,
// untilToken is the time until it lets the next job start. Otherwise untilToken is 0.
func (o *Obstacles) AddFull(limit jobhost.Limit, untilToken time.Duration) {
	txn.Put(&o.Full, limit, true)
	if untilToken > 0 && (o.UntilToken == 0 || untilToken < o.UntilToken) {
		o.UntilToken = untilToken
	}
}

// A State is what a process remembers between its searches for due jobs in one scope: a queue, or all queues of an
// event store. Losing it only slows down the next searches. It is safe for concurrent use.
type State struct {
	view *jobqueue.ViewCache
	// claimsWithRoom counts the consecutive claims that have leased jobs without meeting a full named limit (a limit
	// that job kinds can share). Once the count reaches trustedAfter, searches save a query by assuming that no such
	// limit is full.
	claimsWithRoom atomic.Int64

	// mu guards the fields below. It is never held during a database read.
	mu sync.Mutex

	// hints has what earlier searches have cached for later ones, for each set of job kinds that claims ask for. The
	// key comes from hintsKey.
	hints map[string]claimHints
	// updates counts the changes of the map hints, so that its least recently changed entry can be dropped.
	updates   uint64
	rotations map[schema.QueueTriggerKey]*keyRotation
}

// NewState returns an empty cache for the searches for due jobs in one scope. view caches that scope's queues and job
// kinds.
func NewState(view *jobqueue.ViewCache) *State { return &State{view: view} }

// maxHints is the maximum number of cache entries in a [State], which has one entry for each set of job kinds that
// claims ask for. A nearly full worker keeps changing that set, so the cache needs a bound.
const maxHints = 100

// claimHints are what a search for due jobs caches for later searches that ask for the same job kinds. The zero value
// is always valid.
type claimHints struct {
	// large has the list of due kinds that the searches of a process share. It is nil until there have turned out to be
	// too many kinds or queues to read them all in each poll.
	large *largeScope
	// times records how long recent queries for each job kind's first due jobs took. It counts only the queries that
	// read the index from its start, rather than from a cached position.
	times probeTimes
	// shortcut has the index positions at which the next reads of the kinds' first jobs may start, to skip deleted
	// entries. It is ignored once it has expired.
	shortcut shortcut
	// pending has the batches of job kinds with due jobs that a search has found and no claim has tried yet. It is
	// empty unless the queues are spread over several database servers.
	pending pendingBatches

	// lastUpdate tells how recently this cache entry was changed, so that the oldest entry can be evicted. It is the
	// value of the counter State.updates at that change.
	lastUpdate uint64
}

func hintsKey(kinds []string) string { return strings.Join(kinds, "\x00") }

// hintsOf returns a copy of what earlier searches have cached for the claims that ask for these job kinds.
func (s *State) hintsOf(kinds []string) claimHints {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hints[hintsKey(kinds)]
}

// updateHints calls change, under s.mu, to edit what searches have cached for the claims that ask for these job kinds.
// It creates that cache entry if there is none.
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

// dropOldestHints deletes the entry of the cache s.hints that was changed least recently. The caller holds s.mu.
func (s *State) dropOldestHints() {
	byAge := func(a, b string) int { return cmp.Compare(s.hints[a].lastUpdate, s.hints[b].lastUpdate) }
	delete(s.hints, slices.MinFunc(slices.Collect(maps.Keys(s.hints)), byAge))
}

// CountClaim records how many jobs a claim has leased, so that later searches for due jobs can adapt. Pass isHeldBack
// if the claim has used up its shared limits. The next claim will then probably get no more jobs than this one.
//
// It returns the process's cached list of job kinds with due jobs, which the caller must update. It returns nil if
// there are so few kinds and queues that the list is not cached.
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

package search

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// In a large scope, no claim can afford to look at each busy kind. So the process keeps them in a [DueList], and a
// search does this:
//
//  1. It adds the kinds of the due timers.
//  2. It adds the next part of the ready entries, at least one kind for each job that the claim asks for. So the scan
//     goes round before claims have taken the jobs that the list knew, and a new kind is listed before its job is the
//     oldest, and before its queue's turn. Triggers that the scan has not seen before don't count, so the first search
//     of a process reads them all.
//  3. It probes the first kinds of the list, until those of the batch are all correct.
//  4. If the list has no more kinds than the batch needs, it scans on, until it has gone round.
//  5. Otherwise it scans the levels above the batch's lowest priority, so that an urgent job does not wait for step 2.
//     Only kinds that are new, in the batch or stalled can be there.
//
// After steps 4 and 5 it goes back to step 3.
const (
	minScan      = 32    // known stops that a search passes in step 2
	timerRepairs = 4     // how many pages of due timers it moves to the ready ones in step 1
	maxProbed    = 1_024 // kinds in one read, unless the batches need more
)

// A largeScope is what the claims for the same kinds know of a large scope.
type largeScope struct {
	list     DueList
	stops    knownStops
	resumeAt atomic.Pointer[position] // where the last search has stopped in the ready entries; nil before the first

	// heldBackAt is how many jobs the last claim has got if named limits have held it back, and otherwise 0. The next
	// one probably gets no more, so it need not scan and probe a kind for each job that it asks for.
	heldBackAt atomic.Int64
	blockade   atomic.Pointer[blockade] // the last one, or nil
}

// largeScopeOf returns a list for each set of kinds that named limits leave without room. So these keep their places in
// the others.
func (s *State) largeScopeOf(kinds, fullKinds []string) (large *largeScope) {
	s.updateHints(listName(kinds, fullKinds), func(h *claimHints) {
		if h.large == nil {
			h.large = &largeScope{}
		}
		large = h.large
	})
	return large
}

func listName(kinds, fullKinds []string) []string {
	if len(fullKinds) == 0 {
		return kinds
	}
	return slices.Concat(kinds, []string{""}, fullKinds)
}

// A largeSearch is the part of a search that only a large scope needs.
type largeSearch struct {
	known *largeScope
	scan  *wakeScan // nil during a shortcut

	probed     int // how many kinds it has probed
	knownAbove int // the list has all kinds in the levels above this priority
}

// beginLarge has steps 1 and 2. The view has the key of a single queue.
func (s *Search) beginLarge(ctx context.Context, view jobqueue.View, now time.Time) (err error) {
	s.fullKinds, err = s.findFullKinds(ctx, now)
	if err != nil {
		return err
	}
	known := s.State.largeScopeOf(s.request.Triggers, s.fullKinds)
	if isBlocked, err := s.isBlocked(ctx, known.blockade.Load(), now); isBlocked || err != nil {
		s.list = &DueList{}
		s.shortcut = shortcut{}
		return err
	}
	s.draft = blockadeDraft{began: time.Now()}
	s.list = &known.list
	s.large = &largeSearch{known: known, knownAbove: occurrence.MaxPriority}
	s.timers = map[schema.QueueTriggerKey]ListedKind{}
	stops := max(s.request.Max, minScan)
	if jobs := int(known.heldBackAt.Load()); jobs > 0 && s.request.Wait > 0 {
		s.batchSize = min(s.batchSize, jobs)
		stops = min(stops, 2*jobs)
	}
	if s.shortcut.isOpen() {
		return nil
	}
	from := known.resumeAt.Load()
	isFirst := from == nil
	if isFirst {
		from = &firstReady
	}
	filter := newKindFilter(s.request, view.OnlyQueue(s.request.Scope))
	filter.fullKinds = s.fullKinds
	s.large.scan = newWakeScan(s.Handle.DB, filter, &known.stops, *from, now)
	for i := 0; i < timerRepairs && s.large.scan.hasMoreTimers; i++ {
		if err := s.scanTimers(ctx); err != nil {
			return err
		}
	}
	if s.Handle.Partition != nil {
		stops += queuesPerSearch
	}
	if err := s.scanReady(ctx, stops); err != nil || !isFirst {
		return err
	}
	return s.readTurns(ctx)
}

// refine has steps 3 to 5 for the first kinds of the list. It reports whether it has read anything, so that others can
// be first now.
func (s *Search) refine(ctx context.Context, ranked [][]RankedKind) (hasRead bool, err error) {
	if unprobed := s.unprobed(ranked); len(unprobed) > 0 {
		return true, s.probeListed(ctx, unprobed)
	}
	scan := s.large.scan
	switch {
	case scan == nil:
		return false, nil
	case len(ranked) == 0 && scan.hasMoreTimers:
		return true, s.scanTimers(ctx)
	case !scan.hasMoreReady():
		return false, nil
	case len(ranked) == 0 || s.list.len() <= s.batchSize:
		return true, s.scanReady(ctx, stopsAtOnce)
	}
	lowest := ranked[0][min(s.batchSize, len(ranked[0]))-1].Head.Priority
	if lowest >= s.large.knownAbove {
		return false, nil
	}
	s.large.knownAbove = lowest
	jobs, err := scan.readyAbove(ctx, lowest)
	s.offerReady(jobs)
	return true, err
}

// unprobed returns the kinds to probe next, or none if the batches have only probed ones. If earlier probes were not
// enough, it returns as many more as these had, so that few reads get through a long outdated list. Some can be there
// twice.
func (s *Search) unprobed(ranked [][]RankedKind) (kinds []ListedKind) {
	add := func(ranked []RankedKind) {
		for _, k := range ranked {
			if s.probed[k.Key] == nil {
				kinds = append(kinds, k.ListedKind)
			}
		}
	}
	for _, first := range ranked {
		add(first[:min(s.batchSize, len(first))])
	}
	if len(kinds) == 0 || s.large.probed == 0 || len(ranked) > 1 {
		return kinds
	}
	add(s.list.first(min(s.batchSize+s.large.probed, maxProbed)))
	return kinds
}

// probeListed corrects the entries of some kinds.
func (s *Search) probeListed(ctx context.Context, kinds []ListedKind) error {
	db := s.Handle.DB
	keys := make([]schema.QueueTriggerKey, len(kinds))
	for i, k := range kinds {
		keys[i] = k.Key
	}
	slices.SortFunc(keys, schema.QueueTriggerKey.Compare)
	keys = slices.Compact(keys)
	view, err := jobqueue.ReadView(ctx, db, s.request.Scope, keys)
	if err != nil {
		return err
	}
	var sc shortcut
	if s.shortcut.isOpen() {
		sc = s.shortcut.forListed(kinds)
	}
	p := s.newProbe(view, sc)
	began := time.Now()
	if err := db.Read(ctx, &p.heads.Read, &p.leases.Read); err != nil {
		return err
	}
	took := time.Since(began)
	now, err := db.Now(ctx)
	if err != nil {
		return err
	}
	heads, err := completeHeads(ctx, db, p.heads, p.shortcut)
	if err != nil {
		return err
	}
	s.applyProbe(view, p, heads, now)
	if err := s.applyLimits(ctx, view.Triggers, now); err != nil {
		return err
	}
	for _, key := range keys {
		if s.probed[key] == nil {
			s.probed[key] = nil
			s.list.remove(key)
		}
	}
	isFirst := s.large.probed == 0
	s.large.probed += len(keys)
	if sc.isOpen() || !isFirst {
		return nil
	}
	if times := s.addProbeTime(took); times.areSlowerThan(times.fastest) {
		return s.tryShortcut(ctx, view, heads, times, now)
	}
	return nil
}

func (s *Search) scanTimers(ctx context.Context) error {
	jobs, err := s.large.scan.nextTimed(ctx)
	s.Next = min(s.Next, s.large.scan.next)
	for _, job := range jobs {
		keepFirst(s.timers, s.entryOf(job))
		s.offer(s.entryOf(job))
	}
	return err
}

func (s *Search) scanReady(ctx context.Context, stops int) error {
	jobs, err := s.large.scan.nextReady(ctx, stops)
	if err != nil {
		return err
	}
	s.offerReady(jobs)
	s.large.known.resumeAt.Store(new(s.large.scan.ready.at))
	return nil
}

// offerReady takes the first jobs of some levels. If a level has several priorities, a later job can have a higher one.
func (s *Search) offerReady(jobs []schema.OccurrenceRow) {
	for _, job := range jobs {
		k := s.entryOf(job)
		k.Head.Priority = schema.HighestInLevel(job.Priority)
		s.offer(k)
	}
}

// offer adds what the wake index has shown, unless a probe has told more.
func (s *Search) offer(k ListedKind) {
	if _, isProbed := s.probed[k.Key]; !isProbed {
		s.list.offer(k)
	}
}

var turnsOfQueue = table.With(jobqueue.QueueTriggersOf, table.Show("queue_key trigger_id last_turn"))

// readTurns tells a new list when its queues were served. Any of their kinds can have the latest turn, also one that is
// idle now.
func (s *Search) readTurns(ctx context.Context) error {
	queues := s.list.queueKeys()
	if len(queues) < 2 {
		return nil
	}
	for some := range slices.Chunk(queues, maxProbed) {
		read := table.Find(turnsOfQueue)
		for _, key := range some {
			read.Add(schema.QueueTriggerRow{Queue: key})
		}
		if err := s.Handle.DB.Read(ctx, &read.Read); err != nil {
			return err
		}
		s.applyTurns(read.Rows())
	}
	return nil
}

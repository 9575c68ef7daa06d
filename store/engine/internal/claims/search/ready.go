package search

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var readyAfter = table.NewQuery(schema.OccurrenceTable, "event_store", "wake_at trigger_id queue_key", table.Show(jobqueue.WakeColumns))

// The size of one read of a [readyScan].
const (
	firstReadyPage = 8   // consecutive entries in its first read: mostly its stops are known
	readyPage      = 32  // in each later one; it skips the rest of a longer backlog
	stopsAtOnce    = 128 // known stops whose next entries it reads
)

// A position among the ready entries of the wake index is behind all jobs of a kind in a queue that have the same
// level.
type position struct {
	level int64
	kind  string
	queue int64
}

func positionOf(row schema.OccurrenceRow) position {
	return position{row.Wake.At, row.Trigger, row.Queue}
}

func (p position) compare(other position) int {
	return cmp.Or(cmp.Compare(p.level, other.level), cmp.Compare(p.kind, other.kind), cmp.Compare(p.queue, other.queue))
}

// knownStops are the positions at which scans have stopped when they passed last. Backlogs last, so one read can get
// the entries that follow many of them. It is safe for concurrent use.
type knownStops struct {
	mu     sync.Mutex
	sorted []position
}

// indexAfter returns the index of the first stop behind p. The caller holds mu.
func (k *knownStops) indexAfter(p position) int {
	i, isKnown := slices.BinarySearchFunc(k.sorted, p, position.compare)
	if isKnown {
		i++
	}
	return i
}

// after returns the first n stops behind p.
func (k *knownStops) after(p position, n int) []position {
	k.mu.Lock()
	defer k.mu.Unlock()
	rest := k.sorted[k.indexAfter(p):]
	return slices.Clone(rest[:min(n, len(rest))])
}

// pass notes that a scan has gone from one stop straight to another. It reports whether that one was known.
func (k *knownStops) pass(from, to position) (wasKnown bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	first := k.indexAfter(from)
	last, wasKnown := slices.BinarySearchFunc(k.sorted, to, position.compare)
	if wasKnown {
		k.sorted = slices.Delete(k.sorted, min(first, last), last)
	} else {
		k.sorted = slices.Replace(k.sorted, min(first, last), last, to)
	}
	return wasKnown
}

// A kindFilter says which kinds of an event store a claim wants.
type kindFilter struct {
	request occurrence.ClaimOccurrences // its Triggers are sorted
	queue   int64                       // the only one that is wanted, or 0 for all

	fullKinds []string // are not wanted
}

func newKindFilter(req occurrence.ClaimOccurrences, queue int64) kindFilter {
	if !slices.IsSorted(req.Triggers) {
		req.Triggers = slices.Sorted(slices.Values(req.Triggers))
	}
	return kindFilter{request: req, queue: queue}
}

func (f kindFilter) wants(key schema.QueueTriggerKey) bool {
	return (f.queue == 0 || f.queue == key.Queue) && f.wantsKind(key.Trigger)
}

func (f kindFilter) wantsKind(kind string) bool {
	return WantsKind(f.request, kind) && !slices.Contains(f.fullKinds, limits.KindOf(kind))
}

// skip returns the farthest position before which no wanted entry follows those at p.
func (f kindFilter) skip(p position) position {
	if f.wantsKind(p.kind) && (f.queue == 0 || p.queue < f.queue) {
		p.queue = max(p.queue, f.queue-1)
		return p
	}
	names := f.request.Triggers
	if len(names) == 0 {
		p.queue = math.MaxInt64
		return p
	}
	i, isNamed := slices.BinarySearch(names, p.kind)
	for isNamed && i < len(names) && names[i] == p.kind {
		i++
	}
	if i == len(names) {
		return position{level: p.level + 1}
	}
	return position{p.level, names[i], max(0, f.queue-1)}
}

// A readyScan finds the first ready job of each wanted kind in each queue, once for each level. It is a loose index
// scan: its cost does not depend on the length of backlogs.
type readyScan struct {
	filter kindFilter
	stops  *knownStops
	at     position // it has passed all entries up to here
	end    int64    // the level before which it ends
	isDone bool

	// What its reads have found.
	page      []schema.OccurrenceRow              // behind at
	isLast    bool                                // nothing comes after the page
	following map[position][]schema.OccurrenceRow // the entry after each of some stops; empty if there is none
}

// advance returns the jobs that the scan finds until it ends, or has passed so many known stops. It also returns how
// many of these are left. New stops are free: each is new only once, so the work that has caused it pays for it.
func (s *readyScan) advance(ctx context.Context, db driver.Reader, stops int) (found []schema.OccurrenceRow, left int, err error) {
	for stops > 0 && !s.isDone {
		if err := s.fillPage(ctx, db, min(stops-1, stopsAtOnce)); err != nil {
			return nil, 0, err
		}
		to := position{level: s.end}
		if len(s.page) > 0 && s.page[0].Wake.At < s.end {
			job := s.page[0]
			if s.filter.wants(job.QueueTrigger()) {
				found = append(found, job)
			}
			to = s.filter.skip(positionOf(job))
		}
		if s.stops.pass(s.at, to) {
			stops--
		}
		s.at = to
		s.isDone = to.level >= s.end
		for len(s.page) > 0 && positionOf(s.page[0]).compare(to) <= 0 {
			s.page = s.page[1:]
		}
	}
	return found, stops, nil
}

// fillPage leaves the page empty only at the end of the entries. If it has to read, it also looks behind so many known
// stops.
func (s *readyScan) fillPage(ctx context.Context, db driver.Reader, stops int) error {
	if len(s.page) > 0 || s.isLast {
		return nil
	}
	if rows, ok := s.following[s.at]; ok {
		s.page = rows
		s.isLast = len(rows) == 0
		return nil
	}
	page := table.Find(readyAfter, s.lookUp(s.at))
	page.Limit = readyPage
	if s.following == nil {
		page.Limit = firstReadyPage
		s.following = map[position][]schema.OccurrenceRow{}
	}
	ahead := slices.DeleteFunc(s.stops.after(s.at, stops), func(p position) bool {
		_, isRead := s.following[p]
		return isRead || p.level >= s.end
	})
	following := table.Find(readyAfter)
	following.Limit = 1
	for _, p := range ahead {
		following.Add(s.lookUp(p))
	}
	if err := db.Read(ctx, &page.Read, &following.Read); err != nil {
		return err
	}
	s.page = page.Rows()
	s.isLast = len(s.page) < page.Limit
	rows := following.Rows()
	for i, p := range ahead {
		s.following[p] = rows[min(i, len(rows)):min(i+1, len(rows))] // the stops ascend, so only the last ones can have found nothing
	}
	return nil
}

func (s *readyScan) lookUp(p position) schema.OccurrenceRow {
	wake := schema.Wake{EventStore: s.filter.request.Scope.EventStore, At: p.level}
	return schema.OccurrenceRow{Queue: p.queue, Item: schema.ItemOf(p.kind), Wake: wake}
}

package outbox

import (
	"context"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

const (
	shortestLookAhead = 50 * time.Millisecond // more than the clocks of two processes differ

	// The kinds that a walk has found are used for a while: as long as so many walks take, within these limits.
	walkShare           = 50
	shortestKindsMemory = 100 * time.Millisecond
)

// A shortcut is how claims find due rows while an old snapshot is open, as during pg_dump. Postgres then keeps the index entries
// of all timers, queue entries and leases that have ended, and a scan from the beginning steps over each of them. A
// shortcut reads only the spans that a [timeline] names. It also ends its scans soon after the present, because a
// settled lease leaves an entry at the time at which it would have expired.
//
// Without such a snapshot, claims read from the beginning, and nothing waits. It is safe for concurrent use.
type shortcut struct {
	watch txn.SnapshotWatch

	mu         sync.Mutex
	timelines  map[dueRange]timeline // of two claims at once the later one wins, which is safe
	lastFound  time.Time             // when a read has last found something due
	kinds      []string              // that walks have found
	kindsUntil time.Time
}

// A dueRange names the rows that a timeline is about: the owners or the timers of one kind, or all timers.
type dueRange struct {
	kind            string
	isTimers, isAll bool
}

// isOpen reports whether a claim should take the shortcut.
func (s *shortcut) isOpen(ctx context.Context) bool {
	if s.watch.IsOpen(ctx) {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timelines = nil
	s.kinds = nil
	s.kindsUntil = time.Time{}
	return false
}

// A spanPlan is one read that takes the shortcut. A nil *spanPlan reads from the beginning.
type spanPlan struct {
	shortcut *shortcut
	readings map[dueRange]*plannedReading
	clock    time.Time // of the process
	now      int64     // the store's time before the read, which may not see what is committed meanwhile

	// lookAhead is how far the read looks into the future. That grows while there is no work: a claim that waits must
	// look again by then, and will also find what has committed late.
	lookAhead time.Duration
}

type plannedReading struct {
	reading
	before timeline
}

// begin returns the plan of a read.
func (s *shortcut) begin(ctx context.Context, db driver.Reader) (*spanPlan, error) {
	now, err := db.Now(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	lookAhead := min(max(time.Since(s.lastFound), shortestLookAhead), txn.IdlePause)
	return &spanPlan{shortcut: s, clock: time.Now(), now: now.UnixMicro(), lookAhead: lookAhead}, err
}

// add calls addLookUp for each span of a range that must be read, and bounds that look-up. Each span can fill a page.
func (p *spanPlan) add(name dueRange, read *driver.Read, addLookUp func(after int64)) {
	if p == nil {
		addLookUp(beforeAllTimes)
		return
	}
	p.shortcut.mu.Lock()
	t := p.shortcut.timelines[name]
	p.shortcut.mu.Unlock()
	if t == nil {
		t = newTimeline()
	}
	txn.Put(&p.readings, name, &plannedReading{reading{clock: p.clock, now: p.now, limit: max(read.Limit, 1)}, t})
	for _, span := range t {
		if span.isDue(p.clock) {
			addLookUp(span.after)
			read.Until = append(read.Until, min(span.until, p.now+p.lookAhead.Microseconds()))
		}
	}
}

// end notes what the read has found. It returns for how long the read knows that nothing else becomes due.
func (p *spanPlan) end(owners []schema.OwnerRow, timers []schema.TimerRow) time.Duration {
	if p == nil {
		return time.Hour
	}
	note := func(name dueRange, at int64) {
		if r := p.readings[name]; r != nil && at <= p.now {
			r.times = append(r.times, at)
		}
	}
	for _, row := range owners {
		note(dueRange{kind: row.Kind()}, row.Lease.At.UnixMicro())
	}
	for _, row := range timers {
		note(dueRange{isTimers: true, kind: row.Kind}, row.At)
		note(dueRange{isTimers: true, isAll: true}, row.At)
	}
	s := p.shortcut
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, r := range p.readings {
		slices.Sort(r.times)
		txn.Put(&s.timelines, name, r.before.after(r.reading))
		if len(r.times) > 0 {
			s.lastFound = time.Now()
		}
	}
	return p.lookAhead
}

// knownKinds returns the kinds that walks have found, and whether the last walk is recent enough. A walk steps over the
// dead entries of each kind, so its result is reused.
func (s *shortcut) knownKinds() (kinds []string, areFresh bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.kinds, time.Now().Before(s.kindsUntil)
}

// addKinds takes the kinds that a walk has found, or with a zero walkedAt those of timers that were just queued. The
// known kinds stay unless they are many, so that their next messages need not wait for a walk.
func (s *shortcut) addKinds(found iter.Seq[string], walkedAt time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	kinds := slices.Collect(found)
	if len(s.kinds) <= relay.MaxKinds || walkedAt.IsZero() {
		kinds = append(kinds, s.kinds...)
	}
	slices.Sort(kinds)
	s.kinds = slices.Compact(kinds)
	if !walkedAt.IsZero() {
		s.kindsUntil = time.Now().Add(min(max(walkShare*time.Since(walkedAt), shortestKindsMemory), longestRecheck))
	}
}

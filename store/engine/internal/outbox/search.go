package outbox

import (
	"cmp"
	"context"
	"maps"
	"math"
	"math/bits"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// dueColumns tell when an owner is due, whether attempts of it were lost, and whether it is busy.
const dueColumns = "owner_key mode position moved due_kind due_at epoch relay effect_id attempts last_error"

var (
	dueOfKind    = table.NewQuery(schema.OwnerTable, "due_kind", "due_at", table.Show(dueColumns))
	firstDue     = table.With(schema.DueOwnersAfter, table.Show(dueColumns))
	timersOfKind = table.NewQuery(schema.TimerTable, "kind", "at")
	allTimers    = table.NewQuery(schema.TimerTable, "", "at")
)

// The limits of a walk along the index of due owners.
const (
	fewPages  = 4 // after which it ends if the claim has enough
	mostPages = 16
	walkPause = 100 * time.Millisecond // after a walk that has not seen all kinds

	maxPathSteps = 256 // of a [walkPath]
)

const afterAllTimes = math.MaxInt64

// A dueSearch finds the owners that are due for a claim, without a transaction. What it reads follows the size of the claim, and
// neither the length of the backlog nor the number of kinds.
type dueSearch struct {
	*Relays
	request       relay.ClaimEffects
	limit         int // about so many owners make a page
	due           *dueOwners
	look          *look // or nil
	hasReadTimers bool
}

// findDue reads what is due for a claim, in pages of limit rows.
func (r *Relays) findDue(ctx context.Context, req relay.ClaimEffects, limit int) (*dueOwners, error) {
	if last := r.lastSearch.Swap(nil); last != nil && last.serves(req) {
		last.reuses++
		return last, nil
	}
	s := dueSearch{Relays: r, request: req, limit: limit}
	takesShortcut := r.shortcut.isOpen(ctx)
	err := s.run(ctx, takesShortcut)
	// A caller that neither waits nor lacks room for a kind takes an empty result to mean that nothing is due.
	isLastLook := req.Wait == 0 && !slices.Contains(slices.Collect(maps.Values(req.KindLimits)), 0)
	if err == nil && takesShortcut && isLastLook && len(s.due.all)+len(s.due.timers) == 0 {
		err = s.run(ctx, false)
	}
	if err != nil {
		return nil, err
	}
	hasChanged, err := r.repairTimes(ctx, s.due)
	if hasChanged {
		err = s.run(ctx, false)
	}
	r.shortcut.watch.Count(len(s.due.all))
	return s.due, err
}

func (s *dueSearch) run(ctx context.Context, takesShortcut bool) (err error) {
	s.due = &dueOwners{next: time.Hour, kinds: slices.Clone(s.request.Kinds), readAt: time.Now()}
	s.look, s.hasReadTimers = nil, false
	kinds := slices.Compact(slices.Sorted(slices.Values(s.request.Kinds)))
	switch {
	case !takesShortcut && len(kinds) == 0:
		return s.walk(ctx)
	case !takesShortcut:
		return s.readKinds(ctx, kinds)
	}
	if s.look, err = s.shortcut.begin(ctx, s.db, len(kinds) == 0); err != nil {
		return err
	}
	if len(kinds) == 0 {
		kinds = s.look.known
	}
	if err = s.readKinds(ctx, kinds); err == nil {
		s.look.end(s.due)
	}
	return err
}

// walk reads the index for a relay of all kinds. Unless a backlog or many leases fill it, one page has all of it.
// Otherwise the next page begins behind the kind that has filled this one, so that a backlog hides no other kind. If
// there are too many pages, the next walk goes on where this one has ended.
//
// The pages that earlier walks have needed come in one round trip: see [walkPath].
func (s *dueSearch) walk(ctx context.Context) error {
	resumed := s.walkedTo.Swap(nil)
	after := *cmp.Or(resumed, &firstCursor)
	var ahead []walkPage // read, but not added yet
	for n := 0; n < mostPages && (n < fewPages || !s.hasEnough()); n++ {
		if len(ahead) == 0 || ahead[0].after != after {
			var err error
			if ahead, err = s.readPath(ctx, after, fewPages-n); err != nil {
				return err
			}
		}
		page := ahead[0].owners
		ahead = ahead[1:]
		counts := s.due.add(page.Rows(), nil, s.request)
		if page.Found.Len() < page.Limit/2 { // a fuller page may well overflow again
			s.path.forget(after)
		}
		switch {
		case page.Found.Len() < page.Limit && resumed == nil:
			return nil
		case page.Found.Len() < page.Limit:
			after, resumed = firstCursor, nil
			continue
		}
		last := page.Row(page.Limit - 1)
		kind := last.Kind()
		hasMore := last.IsDue(s.due.now) && s.room(kind) > 0
		s.due.hasMore = s.due.hasMore || hasMore
		next := walkCursor{kind, afterAllTimes}
		if hasMore && page.Row(0).Kind() != kind && counts[kind] <= min(s.room(kind), s.request.Owners) {
			next.at = beforeAllTimes // the page had only the beginning of that kind
		}
		s.path.remember(after, next)
		after = next
	}
	s.walkedTo.Store(new(after))
	s.due.next = min(s.due.next, walkPause)
	return nil
}

// A walkCursor is a position in the index of due owners.
type walkCursor struct {
	kind string
	at   int64 // in microseconds
}

var firstCursor = walkCursor{at: math.MinInt64}

// A walkPage has the owners that follow a cursor.
type walkPage struct {
	after  walkCursor
	owners *table.Read[schema.OwnerRow]
}

// A walkPath remembers where walks have gone on after a full page. It only decides what is read ahead: a walk uses such
// a page only if it begins at the walk's own next cursor. So an outdated path costs a read, and hides nothing.
// It is safe for concurrent use.
type walkPath struct {
	mu   sync.Mutex
	next map[walkCursor]walkCursor
}

func (p *walkPath) remember(from, to walkCursor) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.next) >= maxPathSteps {
		clear(p.next)
	}
	txn.Put(&p.next, from, to)
}

func (p *walkPath) forget(from walkCursor) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.next, from)
}

func (p *walkPath) follow(from walkCursor) (to walkCursor, isKnown bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	to, isKnown = p.next[from]
	return to, isKnown
}

// readPath reads the page after a cursor, and those that have followed it before, up to maxPages in all.
func (s *dueSearch) readPath(ctx context.Context, after walkCursor, maxPages int) (pages []walkPage, _ error) {
	var reads []*driver.Read
	for isKnown := true; isKnown && len(pages) < max(maxPages, 1); after, isKnown = s.path.follow(after) {
		owners := table.Find(firstDue, schema.DueCursor(after.kind, time.UnixMicro(after.at)))
		owners.Limit = s.limit
		pages = append(pages, walkPage{after, owners})
		reads = append(reads, &owners.Read)
	}
	return pages, s.read(ctx, reads...)
}

// behindKind returns a cursor that comes after the due owners of a kind.
func behindKind(kind string) schema.OwnerRow {
	return schema.DueCursor(kind, time.UnixMicro(afterAllTimes))
}

// readKinds adds owners of the kinds that have room, from a random one on, until the claim has enough. Several kinds
// share a page. If that is too little, those that have more share another one.
func (s *dueSearch) readKinds(ctx context.Context, kinds []string) error {
	kinds = slices.DeleteFunc(rotated(kinds), func(kind string) bool { return s.room(kind) == 0 })
	for !s.hasReadTimers || len(kinds) > 0 && !s.hasEnough() {
		group := slices.Clone(kinds[:min(len(kinds), s.limit)])
		page := table.Find(dueOfKind)
		page.Limit = s.limit/max(len(group), 1) + 1
		for _, kind := range group {
			page.Add(schema.DueCursor(kind, time.UnixMicro(s.look.bound(dueRange{kind: kind}, &page.Read))))
		}
		if err := s.read(ctx, &page.Read); err != nil {
			return err
		}
		counts := s.due.add(page.Rows(), nil, s.request)
		size := len(group)
		full := slices.DeleteFunc(group, func(kind string) bool { return counts[kind] < page.Limit })
		s.due.hasMore = s.due.hasMore || len(full) > 0
		if kinds = kinds[size:]; len(full) < size {
			kinds = append(kinds, full...)
		}
	}
	return nil
}

func (s *dueSearch) room(kind string) int {
	return roomOf(s.request.KindLimits, kind, s.request.Owners)
}

// hasEnough reports whether the owners that were found can fill the claim. Suspects don't count, because they may have
// to wait.
func (s *dueSearch) hasEnough() bool {
	total := 0
	for kind, owners := range s.due.byKind {
		total += min(len(owners), s.room(kind))
	}
	return total >= s.request.Owners
}

// read fills in pages of owners, which the caller adds. The first read also adds the first timers, and the owners in
// the gaps of a shortcut.
func (s *dueSearch) read(ctx context.Context, pages ...*driver.Read) (err error) {
	timers, gaps := table.Find(timersOfKind), table.Find(firstDue)
	switch {
	case s.hasReadTimers:
	case len(s.request.Kinds) == 0:
		timers = table.Find(allTimers)
		timers.Add(schema.TimerRow{At: s.look.bound(dueRange{isTimers: true, isAll: true}, &timers.Read)})
		addGaps(s.look, gaps)
	default:
		for _, kind := range s.request.Kinds {
			timers.Add(schema.TimerRow{Kind: kind, At: s.look.bound(dueRange{isTimers: true, kind: kind}, &timers.Read)})
		}
	}
	timers.Limit = 1
	s.hasReadTimers = true
	if err := s.db.Read(ctx, append(pages, &timers.Read, &gaps.Read)...); err != nil {
		return err
	}
	if s.due.now, err = s.db.Now(ctx); err != nil {
		return err
	}
	s.due.add(gaps.Rows(), timers.Rows(), s.request)
	return nil
}

const (
	tick              = 1 << 15               // in microseconds: the shortest period of a [bookmark]
	periods           = 8                     // the next longer one, of about 8 seconds, reads everything
	shortestLookAhead = 50 * time.Millisecond // more than the clocks of two processes differ

	// A gap can have many dead entries, too. So after a read of the gaps, they are left out for so many times as long.
	gapShare        = 4
	longestGapPause = time.Second

	beforeAllTimes = -1
)

// A shortcut is how claims find due rows while an old snapshot is open, as during pg_dump. Postgres then keeps the
// index entries of all timers, queue entries and leases that have ended, and a scan from the beginning steps over each.
//
//   - The scan of each kind begins at its [bookmark].
//   - It ends soon after the present, because a settled lease leaves an entry at the time of its expiry.
//   - A relay of all kinds remembers those that it has seen, and finds new ones in the gaps between them.
//
// Without such a snapshot, claims read from the beginning, and nothing waits. It is safe for concurrent use.
type shortcut struct {
	watch txn.SnapshotWatch

	mu        sync.Mutex
	bookmarks map[dueRange]bookmark // of two claims at once the later one wins, which is safe
	kinds     []string              // in order; it is never changed in place
	gapsAt    time.Time             // when the gaps may be read again
	lastFound time.Time             // when a read has last found something
}

// A dueRange names the rows that a bookmark is in: the owners or the timers of one kind, or all timers.
type dueRange struct {
	kind            string
	isTimers, isAll bool
}

// A bookmark is the time of the first row that a read has found, or else that of the read.
//
// A row appears when its transaction commits, which can be long after the time that it has. So scans begin before the
// bookmark. The clock is divided into periods of 1, 2, 4 and more ticks, and the first scan in a new period goes back
// by four of that length. A late row then waits at most as long again, and a dead one is read twice for each length.
type bookmark struct {
	at   int64  // by the store's clock
	tick uint64 // of the read, by the process's clock, since that of a store can stand still
}

// isOpen reports whether a claim should take the shortcut.
func (s *shortcut) isOpen(ctx context.Context) bool {
	if s.watch.IsOpen(ctx) {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.bookmarks, s.kinds = nil, nil
	return false
}

// A look is a search that takes the shortcut. A nil *look reads from the beginning.
type look struct {
	*shortcut
	began     time.Time
	mark      bookmark // for a range without rows
	known     []string
	readsGaps bool
	read      map[dueRange]bookmark

	// ahead is how far it looks into the future. That grows while there is no work: a claim that waits must look again
	// by then, and will also find what has committed late.
	ahead time.Duration
}

func (s *shortcut) begin(ctx context.Context, db driver.Reader, isForAllKinds bool) (*look, error) {
	now, err := db.Now(ctx) // before the reads, which may not see what is committed meanwhile
	s.mu.Lock()
	defer s.mu.Unlock()
	l := &look{shortcut: s, began: time.Now(), known: s.kinds, read: map[dueRange]bookmark{}}
	l.mark = bookmark{now.UnixMicro(), uint64(l.began.UnixMicro()) / tick} //nolint:gosec // only its bits count
	l.readsGaps = isForAllKinds && !l.began.Before(s.gapsAt)
	l.ahead = min(max(l.began.Sub(s.lastFound), shortestLookAhead), txn.IdlePause)
	if isForAllKinds && !l.readsGaps {
		l.ahead = min(l.ahead, s.gapsAt.Sub(l.began))
	}
	return l, err
}

// bound returns the time after which the next look-up of a read begins, and notes in the read where that ends.
func (l *look) bound(name dueRange, read *driver.Read) (after int64) {
	if l == nil {
		return beforeAllTimes
	}
	l.mu.Lock()
	last, isKnown := l.bookmarks[name]
	l.mu.Unlock()
	l.read[name] = l.mark
	period := bits.Len64(last.tick ^ l.mark.tick) // the longest one that has begun since
	if !isKnown || period > periods {
		read.Until = append(read.Until, math.MaxInt64)
		return beforeAllTimes
	}
	read.Until = append(read.Until, l.mark.at+l.ahead.Microseconds())
	return min(last.at, l.mark.at) - 2*tick<<period
}

// note takes a row that the look has found.
func (l *look) note(name dueRange, at int64) {
	if b, isRead := l.read[name]; isRead && at < b.at {
		l.read[name] = bookmark{at, b.tick}
	}
}

// end keeps what the look has found, for the next one.
func (l *look) end(due *dueOwners) {
	for _, timer := range due.timers {
		l.note(dueRange{isTimers: true, kind: timer.Kind}, timer.At)
		l.note(dueRange{isTimers: true, isAll: true}, timer.At)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for kind, at := range due.firstAt {
		l.note(dueRange{kind: kind}, at)
		if _, isKnown := slices.BinarySearch(l.kinds, kind); !isKnown && l.readsGaps {
			kept := rotated(l.kinds)[:min(len(l.kinds), relay.MaxKinds-1)] // the others are in the gaps again
			l.kinds = slices.Sorted(slices.Values(append(kept, kind)))
			due.next = min(due.next, shortestLookAhead) // it may have hidden another one
		}
	}
	for name, b := range l.read {
		txn.Put(&l.bookmarks, name, b)
	}
	if l.readsGaps {
		l.gapsAt = time.Now().Add(min(gapShare*time.Since(l.began), longestGapPause))
	}
	if len(due.all)+len(due.timers) > 0 {
		l.lastFound = time.Now()
	}
	due.next = min(due.next, l.ahead)
}

// addGaps adds the look-ups of the owners before, between and behind the known kinds. It is no method, because
// users would then compile its generic type.
func addGaps(l *look, gaps *table.Read[schema.OwnerRow]) {
	if l == nil || !l.readsGaps {
		return
	}
	gaps.Add(schema.BeforeDueOwners())
	for _, kind := range l.known {
		gaps.Add(behindKind(kind))
		gaps.Below = append(gaps.Below, schema.DueKindOf(kind))
	}
	gaps.Below = append(gaps.Below, schema.BehindDueKinds)
	gaps.Limit = spareRows/len(gaps.Below) + 1
}

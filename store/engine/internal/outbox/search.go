package outbox

import (
	"cmp"
	"context"
	"maps"
	"math"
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

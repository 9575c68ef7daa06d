package outbox

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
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
)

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

// walk reads the index for a relay of all kinds. Unless there is a backlog, one page has all of it. Otherwise the next
// page begins behind the kind that has filled this one, so that a backlog hides no other kind. If there are too many
// pages, the next walk goes on where this one has ended.
func (s *dueSearch) walk(ctx context.Context) error {
	resumed := s.walkedTo.Swap(nil)
	after := *cmp.Or(resumed, new(schema.BeforeDueOwners()))
	for n := 0; n < mostPages && (n < fewPages || !s.hasEnough()); n++ {
		page := table.Find(firstDue, after)
		page.Limit = s.limit
		counts, err := s.read(ctx, page)
		switch {
		case err != nil || page.Found.Len() < page.Limit && resumed == nil:
			return err
		case page.Found.Len() < page.Limit:
			after, resumed = schema.BeforeDueOwners(), nil
			continue
		}
		last := page.Row(page.Limit - 1)
		kind := last.Kind()
		hasMore := last.IsDue(s.due.now) && s.room(kind) > 0
		s.due.hasMore = s.due.hasMore || hasMore
		after = behindKind(kind)
		if hasMore && page.Row(0).Kind() != kind && counts[kind] <= min(s.room(kind), s.request.Owners) {
			after = schema.DueCursor(kind, time.UnixMicro(beforeAllTimes)) // the page had only the beginning of that kind
		}
	}
	s.walkedTo.Store(&after)
	s.due.next = min(s.due.next, walkPause)
	return nil
}

// behindKind returns a cursor that comes after the due owners of a kind.
func behindKind(kind string) schema.OwnerRow {
	return schema.DueCursor(kind, time.UnixMicro(math.MaxInt64))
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
		counts, err := s.read(ctx, page)
		if err != nil {
			return err
		}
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

// read adds a page of owners, and returns how many of each kind are due. The first read also looks at the first timers,
// and into the gaps of a shortcut.
func (s *dueSearch) read(ctx context.Context, page *table.Read[schema.OwnerRow]) (counts map[string]int, err error) {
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
	if err := s.db.Read(ctx, &page.Read, &timers.Read, &gaps.Read); err != nil {
		return nil, err
	}
	if s.due.now, err = s.db.Now(ctx); err != nil {
		return nil, err
	}
	s.due.add(gaps.Rows(), nil, s.request)
	return s.due.add(page.Rows(), timers.Rows(), s.request), nil
}

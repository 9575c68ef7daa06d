package outbox

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// dueColumns tell when an owner is due, whether attempts of it were lost, and whether it is busy.
const dueColumns = "owner_key position moved due_kind due_at epoch relay effect_id attempts last_error"

var (
	dueOfKind    = table.NewQuery(schema.OwnerTable, "due_kind", "due_at", table.Show(dueColumns))
	firstDue     = table.With(schema.DueOwnersAfter, table.Show(dueColumns))
	timersOfKind = table.NewQuery(schema.TimerTable, "kind", "at")
	allTimers    = table.NewQuery(schema.TimerTable, "", "at")
)

// A dueSearch finds the owners that are due for a claim, without a transaction. What it reads follows the size of the claim, and
// neither the length of the backlog nor the number of kinds.
type dueSearch struct {
	db            driver.Reader
	scanner       *kindScanner
	shortcut      *shortcut // nil if it reads from the beginning
	request       relay.ClaimEffects
	limit         int // about so many owners make a page
	due           *dueOwners
	hasReadTimers bool
}

// findDue reads what is due for a claim, in pages of limit rows.
func (r *Relays) findDue(ctx context.Context, req relay.ClaimEffects, limit int) (*dueOwners, error) {
	s := dueSearch{db: r.db, scanner: &r.kinds, request: req, limit: limit}
	if r.shortcut.isOpen(ctx) {
		s.shortcut = &r.shortcut
	}
	err := s.run(ctx)
	if err == nil && s.shortcut != nil && len(s.due.all)+len(s.due.timers) == 0 && isLastLook(req) {
		s.shortcut = nil
		err = s.run(ctx)
	}
	if err != nil {
		return nil, err
	}
	hasChanged, err := r.repairTimes(ctx, s.due)
	if hasChanged {
		err = s.run(ctx)
	}
	r.shortcut.watch.Count(len(s.due.all))
	return s.due, err
}

// isLastLook reports whether the caller may take an empty result to mean that nothing is due. One that waits looks again, and so
// does one that has no room for a kind.
func isLastLook(req relay.ClaimEffects) bool {
	return req.Wait == 0 && !slices.Contains(slices.Collect(maps.Values(req.KindLimits)), 0)
}

func (s *dueSearch) run(ctx context.Context) error {
	s.due = &dueOwners{next: time.Hour}
	s.hasReadTimers = false
	kinds := slices.Compact(slices.Sorted(slices.Values(s.request.Kinds)))
	var err error
	switch {
	case len(kinds) > 0:
	case s.shortcut != nil:
		kinds, err = s.shortcut.findKinds(ctx, s.db, s.scanner)
	default:
		kinds, err = s.readFirstPage(ctx)
	}
	if err == nil {
		err = s.readKinds(ctx, kinds)
	}
	if err == nil && !s.hasReadTimers { // no kind has room
		_, err = s.read(ctx, nil, 0)
	}
	return err
}

// readFirstPage reads the beginning of the index, which is all of it unless there is a backlog. It returns the due
// kinds that the page has not reached, or of which it has too little.
func (s *dueSearch) readFirstPage(ctx context.Context) (hidden []string, err error) {
	page := table.Find(firstDue, schema.BeforeDueOwners())
	page.Limit = s.limit
	counts, err := s.readPage(ctx, page, nil)
	if err != nil || page.Found.Len() < page.Limit {
		return nil, err
	}
	last := page.Row(page.Limit - 1)
	isWhole := !last.IsDue(s.due.now) // the rest of its kind is not due either
	hasEnough := counts[last.Kind()] > min(s.room(last.Kind()), s.request.Owners)
	s.due.hasMore = !isWhole && s.room(last.Kind()) > 0
	kinds, err := s.findKinds(ctx)
	return slices.DeleteFunc(kinds, func(kind string) bool {
		return kind < last.Kind() || kind == last.Kind() && (isWhole || hasEnough)
	}), err
}

// findKinds returns kinds that are due. If there are many, the next claims get the others.
func (s *dueSearch) findKinds(ctx context.Context) ([]string, error) {
	size := thoroughScan
	if s.hasEnough() {
		size = scanSize{kinds: min(s.limit/2, size.kinds), rows: 1}
	}
	earliest, isComplete, err := s.scanner.scan(ctx, s.db, size)
	if err != nil {
		return nil, err
	}
	now, err := s.db.Now(ctx)
	if !isComplete {
		s.due.next = min(s.due.next, kindScanPause)
	}
	var kinds []string
	for _, kind := range slices.Sorted(maps.Keys(earliest)) {
		if earliest[kind].After(now) {
			s.due.next = min(s.due.next, earliest[kind].Sub(now))
		} else {
			kinds = append(kinds, kind)
		}
	}
	return kinds, err
}

// readKinds adds owners of the kinds that have room. It takes them in groups, from a random one on, until the claim has enough.
func (s *dueSearch) readKinds(ctx context.Context, kinds []string) error {
	kinds = slices.DeleteFunc(rotated(kinds), func(kind string) bool { return s.room(kind) == 0 })
	for len(kinds) > 0 {
		n := min(len(kinds), s.limit)
		if err := s.readGroup(ctx, kinds[:n]); err != nil {
			return err
		}
		kinds = kinds[n:]
		if s.hasEnough() {
			break
		}
	}
	s.due.hasMore = s.due.hasMore || len(kinds) > 0
	return nil
}

// readGroup lets some kinds share a page. If that is not enough, those that have more share the next one.
func (s *dueSearch) readGroup(ctx context.Context, kinds []string) error {
	for {
		share := s.limit/len(kinds) + 1
		counts, err := s.read(ctx, kinds, share)
		if err != nil {
			return err
		}
		full := slices.DeleteFunc(slices.Clone(kinds), func(kind string) bool { return counts[kind] < share })
		wanted := slices.DeleteFunc(slices.Clone(full), func(kind string) bool { return s.due.count(kind) >= s.room(kind) })
		if len(wanted) == 0 || len(wanted) == len(kinds) || s.hasEnough() {
			s.due.hasMore = s.due.hasMore || len(full) > 0
			return nil
		}
		kinds = wanted
	}
}

func (s *dueSearch) room(kind string) int {
	return roomOf(s.request.KindLimits, kind, s.request.Owners)
}

// hasEnough reports whether the owners that were found can fill the claim.
func (s *dueSearch) hasEnough() bool {
	total := 0
	for kind := range s.due.byKind {
		total += min(s.due.count(kind), s.room(kind))
	}
	return total >= s.request.Owners
}

// read adds up to limit owners of each kind, and returns how many of them are due.
func (s *dueSearch) read(ctx context.Context, kinds []string, limit int) (counts map[string]int, err error) {
	spans, err := s.shortcut.begin(ctx, s.db)
	if err != nil {
		return nil, err
	}
	page := table.Find(dueOfKind)
	page.Limit = limit
	for _, kind := range kinds {
		spans.add(dueRange{kind: kind}, &page.Read, func(after int64) { page.Add(schema.DueCursor(kind, time.UnixMicro(after))) })
	}
	return s.readPage(ctx, page, spans)
}

// readPage carries out a read of owners. The first one of a search also looks at the first timers.
func (s *dueSearch) readPage(ctx context.Context, page *table.Read[schema.OwnerRow], spans *spanPlan) (counts map[string]int, err error) {
	timers := table.Find(timersOfKind)
	isForAll := len(s.request.Kinds) == 0
	if !s.hasReadTimers && isForAll {
		timers = table.Find(allTimers)
		spans.add(dueRange{isTimers: true, isAll: true}, &timers.Read, func(after int64) { timers.Add(schema.TimerRow{At: after}) })
	}
	for _, kind := range s.request.Kinds {
		if !s.hasReadTimers {
			spans.add(dueRange{isTimers: true, kind: kind}, &timers.Read, func(after int64) { timers.Add(schema.TimerRow{Kind: kind, At: after}) })
		}
	}
	timers.Limit = 1
	s.hasReadTimers = true
	if err := s.db.Read(ctx, &page.Read, &timers.Read); err != nil {
		return nil, err
	}
	if s.due.now, err = s.db.Now(ctx); err != nil {
		return nil, err
	}
	for timer := range timers.Each {
		if wait := time.UnixMicro(timer.At).Sub(s.due.now); wait > 0 {
			s.due.next = min(s.due.next, wait)
		} else {
			s.due.timers = append(s.due.timers, timer)
		}
	}
	owners := page.Rows()
	s.due.next = min(s.due.next, spans.end(owners, timers.Rows()))
	return s.due.add(owners), nil
}

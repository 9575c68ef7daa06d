package outbox

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign/relay"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	marksOf       = table.NewQuery(schema.MarkTable, "kind", "")
	relayLeasesOf = table.NewQuery(schema.RelayLeaseTable, "kind", "", table.Show(dueLeaseColumns))
)

// A dueSearch finds the owners that are due for a claim, without a transaction. What it reads follows the size of the claim, and
// neither the length of the backlog nor the number of kinds.
type dueSearch struct {
	db       driver.Reader
	scanner  *kindScanner
	horizons *horizons
	shortcut *shortcut // nil if it reads from the beginning
	request  relay.ClaimEffects
	limit    int // about so many marks, and as many leases, make a page
	due      *dueOwners
}

// findDue reads what is due for a claim, in pages of limit rows.
func (r *Relays) findDue(ctx context.Context, req relay.ClaimEffects, limit int) (*dueOwners, error) {
	s := dueSearch{db: r.db, scanner: &r.kinds, horizons: &r.horizons, request: req, limit: limit}
	if r.shortcut.isOpen(ctx) {
		s.shortcut = &r.shortcut
	}
	err := s.run(ctx)
	if err == nil && s.shortcut != nil && len(s.due.all) == 0 && isLastLook(req) {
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
	s.due = newDueOwners()
	if len(s.request.Kinds) > 0 {
		return s.readKinds(ctx, distinct(s.request.Kinds))
	}
	counts, err := s.read(ctx, nil, s.limit)
	s.due.hasMore = counts.total >= s.limit
	if err != nil || s.request.KindLimits == nil || !s.due.hasMore {
		return err
	}
	return s.readBehindBacklog(ctx)
}

// readBehindBacklog adds the owners of the kinds that the oldest rows hide.
func (s *dueSearch) readBehindBacklog(ctx context.Context) error {
	kinds, err := s.findKinds(ctx)
	if err != nil {
		return err
	}
	var hidden []string
	hasBacklog := false // of a kind that has room
	for _, kind := range kinds {
		switch {
		case s.room(kind) == 0:
		case len(s.due.byKind[kind]) < s.limit/2:
			hidden = append(hidden, kind)
		default:
			hasBacklog = true
		}
	}
	err = s.readKinds(ctx, hidden)
	s.due.hasMore = s.due.hasMore || hasBacklog
	return err
}

// findKinds returns kinds that are due. If there are many, the next claims get the others.
func (s *dueSearch) findKinds(ctx context.Context) ([]string, error) {
	if s.shortcut != nil {
		return s.shortcut.findKinds(ctx, s.db, s.scanner)
	}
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
	s.due.hasMore = false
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
		full := slices.DeleteFunc(slices.Clone(kinds), func(kind string) bool { return counts.byKind[kind] < share })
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

// read adds up to limit marks and as many leases of each kind, or without kinds the oldest ones.
func (s *dueSearch) read(ctx context.Context, kinds []string, limit int) (dueCounts, error) {
	read := s.horizons.read
	if s.shortcut != nil {
		read = s.shortcut.read
	}
	page, err := read(ctx, s.db, kinds, limit)
	if err != nil {
		return dueCounts{}, err
	}
	return s.due.addPage(page), nil
}

// A duePage is what one read has found. Some of its rows may not be due yet.
type duePage struct {
	marks  []schema.MarkRow
	leases []schema.RelayLeaseRow
	now    time.Time     // the store's
	next   time.Duration // the read knows nothing about rows that are due later than this from now
}

// readDuePage reads the first rows of each kind, or without kinds the oldest rows. Unless until is zero, the page
// can lack later marks.
func readDuePage(ctx context.Context, db driver.Reader, kinds []string, limit int, until time.Time) (duePage, error) {
	marks := table.Find(marksOf)
	if !until.IsZero() {
		marks = table.Find(marksOfAfter) // the hint applies to the column of a cursor
	}
	leases := table.Find(relayLeasesOf)
	for _, kind := range kinds {
		marks.Add(schema.MarkRow{Kind: kind, At: beforeAllTimes})
		leases.Add(leaseOfKind(kind))
	}
	if len(kinds) == 0 {
		marks = table.Find(allMarks, schema.MarkRow{At: beforeAllTimes})
		leases = table.Find(allRelayLeases, schema.RelayLeaseRow{OwnerLease: relayrules.OwnerLease{At: time.UnixMicro(beforeAllTimes)}})
	}
	if !until.IsZero() {
		marks.Until = slices.Repeat([]int64{until.UnixMicro()}, marks.LookUps.Len())
	}
	marks.Limit = limit
	leases.Limit = limit
	if err := db.Read(ctx, &marks.Read, &leases.Read); err != nil {
		return duePage{}, err
	}
	now, err := db.Now(ctx)
	return duePage{marks: marks.Rows(), leases: leases.Rows(), now: now, next: time.Hour}, err
}

func leaseOfKind(kind string) schema.RelayLeaseRow {
	return schema.RelayLeaseRow{OwnerLease: relayrules.OwnerLease{Kind: kind}}
}

package outbox

import (
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// A candidate is an owner that can have something to publish.
type candidate struct {
	owner int64
	marks []schema.MarkRow
}

// dueOwners are the marks and leases that a claim has found due, before its transaction.
type dueOwners struct {
	all    []int64                    // in the order in which they were read
	byKind map[string][]int64         // likewise; an owner can be listed twice, and under several kinds
	marks  map[int64][]schema.MarkRow // has a key for each owner of all

	takenOver map[int64]bool // those of all whose leases have lost attempts
	aside     int            // how many of them were removed from all and byKind

	now     time.Time     // the store's, at the last read
	next    time.Duration // until others are due
	hasMore bool          // a larger page may find more

	hasLeaseAhead bool // see [clockRepair]
}

func newDueOwners() *dueOwners {
	return &dueOwners{byKind: map[string][]int64{}, marks: map[int64][]schema.MarkRow{}, takenOver: map[int64]bool{}, next: time.Hour}
}

// dueCounts say how many rows of a page are due: marks or leases, whichever are more.
type dueCounts struct {
	total  int
	byKind map[string]int
}

// addPage adds the rows that are due.
func (d *dueOwners) addPage(page duePage) dueCounts {
	d.now = page.now
	d.next = min(d.next, page.next)
	leases := dueCounts{byKind: map[string]int{}}
	for _, row := range page.leases {
		if row.At.After(d.now) {
			d.next = min(d.next, row.At.Sub(d.now))
			d.hasLeaseAhead = d.hasLeaseAhead || row.IsAhead(d.now)
			continue
		}
		leases.total++
		leases.byKind[row.Kind]++
		d.add(row.Owner, row.Kind)
		if row.Begin(durable.Effect{ID: row.EffectID}).LostAttempts() > 0 {
			d.takenOver[row.Owner] = true
		}
	}
	marks := dueCounts{byKind: map[string]int{}}
	for _, row := range page.marks {
		if at := dueTime(row); at.After(d.now) {
			d.next = min(d.next, at.Sub(d.now))
			continue
		}
		marks.total++
		marks.byKind[row.Kind]++
		d.add(row.Owner, row.Kind)
		d.marks[row.Owner] = append(d.marks[row.Owner], row)
	}
	for kind, n := range leases.byKind {
		marks.byKind[kind] = max(marks.byKind[kind], n)
	}
	return dueCounts{total: max(marks.total, leases.total), byKind: marks.byKind}
}

// dueTime returns from when on a mark is due. Only that of a timer waits: the clock of a commit can be a little ahead of ours.
func dueTime(mark schema.MarkRow) time.Time {
	if mark.Effect == "" {
		return time.Time{}
	}
	return time.UnixMicro(mark.At)
}

// count returns how many owners of a kind were found. Those that were taken over don't count, because they may have to wait.
func (d *dueOwners) count(kind string) int {
	n := 0
	for _, owner := range distinct(d.byKind[kind]) {
		if !d.takenOver[owner] {
			n++
		}
	}
	return n
}

func (d *dueOwners) add(owner int64, kind string) {
	if _, isKnown := d.marks[owner]; !isKnown {
		d.marks[owner] = nil
		d.all = append(d.all, owner)
	}
	d.byKind[kind] = append(d.byKind[kind], owner)
}

// choose returns the candidates of a claim.
func (d *dueOwners) choose(req relay.ClaimEffects) []candidate {
	owners := someOf(d.all, req.Owners)
	if req.KindLimits != nil {
		owners = d.spread(req)
	}
	found := make([]candidate, len(owners))
	for i, owner := range owners {
		found[i] = d.candidate(owner)
	}
	return found
}

func (d *dueOwners) candidate(owner int64) candidate {
	return candidate{owner: owner, marks: distinct(d.marks[owner])} // two pages can overlap
}

// spread takes each owner from the kind that has the most room left.
func (d *dueOwners) spread(req relay.ClaimEffects) []int64 {
	type kindQueue struct {
		owners    []int64
		room      int
		isLimited bool
	}
	var queues []*kindQueue
	for _, kind := range rotated(slices.Sorted(maps.Keys(d.byKind))) { // no kind wins every tie
		_, isLimited := req.KindLimits[kind]
		room := roomOf(req.KindLimits, kind, req.Owners)
		queues = append(queues, &kindQueue{someOf(distinct(d.byKind[kind]), min(room, req.Owners)), room, isLimited})
	}
	var chosen []int64
	for len(chosen) < req.Owners {
		var best *kindQueue
		for _, q := range queues {
			if len(q.owners) > 0 && (best == nil || q.room > best.room || q.room == best.room && best.isLimited && !q.isLimited) {
				best = q
			}
		}
		if best == nil {
			break
		}
		if !slices.Contains(chosen, best.owners[0]) {
			chosen = append(chosen, best.owners[0])
			best.room--
		}
		best.owners = best.owners[1:]
	}
	return chosen
}

// roomOf returns the limit of a kind, or otherwise if it has none.
func roomOf(limits map[string]int, kind string, otherwise int) int {
	if limit, isLimited := limits[kind]; isLimited {
		return limit
	}
	return otherwise
}

// someOf returns up to n neighbours. Relays that claim at the same time should not all choose the same owners, so it takes a random
// block. The first owners are in it as often as any, which they would not be if it could begin anywhere.
func someOf(owners []int64, n int) []int64 {
	if len(owners) <= n || n == 0 {
		return owners[:min(n, len(owners))]
	}
	blocks := (len(owners) + n - 1) / n
	first := min(n*randomBelow(blocks), len(owners)-n)
	return owners[first : first+n]
}

// rotated returns a copy that begins with a random kind.
func rotated(kinds []string) []string {
	first := randomBelow(max(len(kinds), 1))
	return slices.Concat(kinds[first:], kinds[:first])
}

func randomBelow(n int) int {
	return int(rand.Uint32() % uint32(n)) //nolint:gosec // it is small
}

// distinct returns the first of each value, in their order.
func distinct[T comparable](values []T) []T {
	if len(values) < 2 {
		return values
	}
	seen := make(map[T]bool, len(values))
	kept := make([]T, 0, len(values))
	for _, v := range values {
		if !seen[v] {
			seen[v] = true
			kept = append(kept, v)
		}
	}
	return kept
}

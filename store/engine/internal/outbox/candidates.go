package outbox

import (
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// dueOwners are what a claim has found due, before its transaction. The rows have only the [dueColumns].
type dueOwners struct {
	all    map[int64]schema.OwnerRow    // by key
	byKind map[string][]schema.OwnerRow // the oldest first
	timers []schema.TimerRow            // the first of each range that has a due one

	takenOver []schema.OwnerRow // those whose leases have lost attempts
	aside     int               // how many of them were removed from all and byKind

	now     time.Time     // the store's, at the last read
	next    time.Duration // until others are due
	hasMore bool          // a larger page may find more

	hasLeaseAhead bool // see [clockRepair]
}

// add adds the rows of a page that are due, and returns their number by kind.
func (d *dueOwners) add(page []schema.OwnerRow) (counts map[string]int) {
	counts = map[string]int{}
	for _, row := range page {
		d.hasLeaseAhead = d.hasLeaseAhead || row.Lease.IsAhead(d.now)
		if !row.IsDue(d.now) {
			d.next = min(d.next, row.Lease.At.Sub(d.now))
			continue
		}
		counts[row.Kind()]++
		if _, isKnown := d.all[row.Key]; isKnown { // two pages can overlap
			continue
		}
		txn.Put(&d.all, row.Key, row)
		txn.Put(&d.byKind, row.Kind(), append(d.byKind[row.Kind()], row))
		if isTakenOver(row) {
			d.takenOver = append(d.takenOver, row)
		}
	}
	return counts
}

func isTakenOver(owner schema.OwnerRow) bool {
	return owner.Lease.Begin(durable.Effect{ID: owner.Lease.EffectID}).LostAttempts() > 0
}

// count returns how many owners of a kind were found. Those that were taken over don't count, because they may have to wait.
func (d *dueOwners) count(kind string) int {
	n := len(d.byKind[kind])
	for _, owner := range d.takenOver {
		if owner.Kind() == kind {
			n--
		}
	}
	return n
}

// choose returns the candidates of a claim. With limits, it takes each owner from the kind that has the most room left.
// Otherwise it takes the oldest.
func (d *dueOwners) choose(req relay.ClaimEffects) (chosen []schema.OwnerRow) {
	type kindQueue struct {
		owners    []schema.OwnerRow
		room      int
		isLimited bool
	}
	var queues []*kindQueue
	for _, kind := range rotated(slices.Sorted(maps.Keys(d.byKind))) { // no kind wins every tie
		_, isLimited := req.KindLimits[kind]
		queues = append(queues, &kindQueue{d.byKind[kind], roomOf(req.KindLimits, kind, req.Owners), isLimited})
	}
	isBetter := func(q, best *kindQueue) bool {
		if req.KindLimits == nil {
			return q.owners[0].Lease.At.Before(best.owners[0].Lease.At)
		}
		return q.room > best.room || q.room == best.room && best.isLimited && !q.isLimited
	}
	for len(chosen) < req.Owners {
		var best *kindQueue
		for _, q := range queues {
			if len(q.owners) > 0 && q.room > 0 && (best == nil || isBetter(q, best)) {
				best = q
			}
		}
		if best == nil {
			break
		}
		chosen = append(chosen, best.owners[0])
		best.owners = best.owners[1:]
		best.room--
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

// rotated returns a copy that begins with a random kind.
func rotated(kinds []string) []string {
	first := rand.IntN(max(len(kinds), 1)) //nolint:gosec // it is no secret
	return slices.Concat(kinds[first:], kinds[:first])
}

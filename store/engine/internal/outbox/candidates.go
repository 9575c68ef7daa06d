package outbox

import (
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/isolation"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// dueOwners are what a claim has found due, before its transaction. The rows have only the [dueColumns].
type dueOwners struct {
	all      map[int64]bool               // the keys of byKind and suspects
	byKind   map[string][]schema.OwnerRow // the oldest first
	firstAt  map[string]int64             // the earliest time of each kind that was seen, also if none of it is due
	suspects []schema.OwnerRow            // that have a risk, if the claim separates those
	timers   []schema.TimerRow            // the first of each range that has a due one

	now     time.Time     // the store's, at the last read
	next    time.Duration // until others are due
	hasMore bool          // a larger page may find more

	hasLeaseAhead bool // see [clockRepair]

	// See [dueOwners.serves].
	kinds  []string  // of the request
	readAt time.Time // by the clock of the process
	reuses int
}

// add adds the rows that are due, and returns the number of those owners by kind.
func (d *dueOwners) add(owners []schema.OwnerRow, timers []schema.TimerRow, req relay.ClaimEffects) (counts map[string]int) {
	for _, timer := range timers {
		if wait := time.UnixMicro(timer.At).Sub(d.now); wait > 0 {
			d.next = min(d.next, wait)
		} else {
			d.timers = append(d.timers, timer)
		}
	}
	counts = map[string]int{}
	for _, row := range owners {
		kind := row.Kind()
		if first, isSeen := d.firstAt[kind]; !isSeen || row.Lease.At.UnixMicro() < first {
			txn.Put(&d.firstAt, kind, row.Lease.At.UnixMicro())
		}
		d.hasLeaseAhead = d.hasLeaseAhead || row.Lease.IsAhead(d.now)
		if !row.IsDue(d.now) {
			d.next = min(d.next, row.Lease.At.Sub(d.now))
			continue
		}
		counts[kind]++
		switch risk, _ := lastRiskOf(row, req); {
		case d.all[row.Key]: // two pages can overlap
		case req.SeparateSuspects && risk != isolation.Ordinary:
			d.suspects = append(d.suspects, row)
		default:
			txn.Put(&d.byKind, kind, append(d.byKind[kind], row))
		}
		txn.Put(&d.all, row.Key, true)
	}
	return counts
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
	chosen = slices.Grow(chosen, min(len(d.all), req.Owners))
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

const (
	mostReuses = 4
	reuseTime  = 100 * time.Millisecond
)

// serves reports whether a claim can reuse an earlier search, which saves a tenth of its cost. That must have found
// more owners of each due kind than the claim takes, so that it only locks windows. Work that has turned up since
// waits for a few claims.
func (d *dueOwners) serves(req relay.ClaimEffects) (hasRoom bool) {
	for kind, owners := range d.byKind {
		if len(owners) <= req.Owners {
			return false
		}
		hasRoom = hasRoom || roomOf(req.KindLimits, kind, req.Owners) > 0
	}
	isFresh := d.reuses < mostReuses && time.Since(d.readAt) < min(d.next, reuseTime)
	return hasRoom && isFresh && req.Wait > 0 && slices.Equal(req.Kinds, d.kinds) && len(d.suspects)+len(d.timers) == 0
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

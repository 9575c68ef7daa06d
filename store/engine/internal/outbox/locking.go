package outbox

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/internal/contended"
)

// claimScope is the name under which the claims of all relays take turns.
const claimScope = "relays"

var lockDueOwners = table.NewQuery(schema.OwnerTable, "due_kind", "due_at", table.Locked, table.SkipLocked)

// claimLocks locks the owners of a claim, without waiting for any.
//
// All relays find the same oldest owners. So if a kind has more due owners than the claim wants, it locks a window: the
// first rows of that kind that no other transaction holds. Otherwise it locks its candidates by their keys, because a
// window could reach into the leases of others.
//
// MongoDB can't skip locked rows. Of two claims that want the same owner, one fails after it has done all its work:
//
//  1. After such a conflict, claims draw tickets for the rows of their windows, like those of jobs. The server hands
//     these out in turn, so the claims run side by side. See [contended.Optimist].
//  2. A claim with tickets that still fails has met a sender. It locks the same rows by their keys, and the driver
//     finds out which of them are busy.
//  3. The sharded layout has no tickets. There, claims reserve one name, and so run one after another.
type claimLocks struct {
	candidates []schema.OwnerRow // as the search has read them
	due        *dueOwners
	takesTurns bool // see step 3

	hasLost, hasTickets, isByKey bool // see steps 1 and 2

	hasWindows bool
	locked     []schema.OwnerRow
	isLocked   map[int64]bool
}

// take begins the transaction, and returns the whole rows that it has locked.
func (l *claimLocks) take(ctx context.Context, tx driver.Tx) ([]schema.OwnerRow, error) {
	if optimist, ok := tx.(contended.Optimist); ok && !l.isByKey && len(l.due.suspects) == 0 {
		optimist.Yield(claimScope)
		if l.hasTickets = optimist.HasRivals(claimScope); l.hasTickets {
			optimist.Spread()
		}
	}
	if l.takesTurns {
		if err := tx.Reserve(ctx, claimScope); err != nil {
			return nil, err
		}
	}
	reads := l.plan()
	all := make([]*driver.Read, len(reads))
	for i, read := range reads {
		all[i] = &read.Read
	}
	l.locked = make([]schema.OwnerRow, 0, len(l.candidates))
	if err := tx.Read(ctx, all...); err != nil {
		return nil, err
	}
	l.isLocked = make(map[int64]bool, len(l.candidates))
	for _, read := range reads {
		for row := range read.Each {
			if !l.isLocked[row.Key] { // a candidate can have got another kind, and be in its window
				l.isLocked[row.Key] = true
				l.locked = append(l.locked, row)
			}
		}
	}
	return l.locked, nil
}

// plan returns the reads that lock. Windows of the same size share one.
func (l *claimLocks) plan() []*table.Read[schema.OwnerRow] {
	wanted := map[string]int{}
	for _, owner := range l.candidates {
		wanted[owner.Kind()]++
	}
	reads := []*table.Read[schema.OwnerRow]{table.Find(ownerrows.LockIfFree)}
	hasWindow := map[string]bool{}
	for _, owner := range l.candidates {
		kind := owner.Kind()
		due := l.due.byKind[kind]
		hasSuspects := len(l.due.suspects) > 0 // they would fill a window
		switch {
		case hasWindow[kind]:
		case l.isByKey || hasSuspects || !l.hasTickets && len(due) <= wanted[kind]:
			reads[0].Add(owner)
		default:
			hasWindow[kind] = true
			i := slices.IndexFunc(reads, func(r *table.Read[schema.OwnerRow]) bool { return r.Limit == wanted[kind] })
			if i < 0 {
				i, reads = len(reads), append(reads, table.Find(lockDueOwners))
				reads[i].Limit = wanted[kind]
			}
			reads[i].Add(schema.DueCursor(kind, due[0].Lease.At.Add(-time.Microsecond)))
			reads[i].Until = append(reads[i].Until, later(l.due.now, due[len(due)-1].Lease.At).UnixMicro())
		}
	}
	l.hasWindows = len(hasWindow) > 0
	return reads
}

// noteConflict prepares the next attempt after [contended.ErrTaken].
func (l *claimLocks) noteConflict() {
	l.isByKey = l.hasTickets || l.hasLost
	l.hasLost = true
	if l.hasTickets && len(l.locked) > 0 {
		l.candidates = l.locked
	}
}

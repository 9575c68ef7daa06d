package outbox

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/countersign/countersign/durable"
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

	takenOver []int64 // those of all whose leases have lost attempts; an owner can be listed twice
	aside     int     // how many of them were removed from all and byKind

	now     time.Time     // the store's, at the last read
	next    time.Duration // until others are due
	hasMore bool          // the last read has found so many due rows that a larger page may find more
}

// findDue reads what is due for a claim, in pages of limit rows.
func (r *Relays) findDue(ctx context.Context, req relay.ClaimEffects, limit int) (*dueOwners, error) {
	d := &dueOwners{byKind: map[string][]int64{}, marks: map[int64][]schema.MarkRow{}, next: time.Hour}
	err := d.read(ctx, r.db, req.Kinds, limit)
	if err != nil || req.KindLimits == nil || len(req.Kinds) > 0 || !d.hasMore {
		return d, err
	}
	return d, r.readBehindBacklog(ctx, d, req, limit)
}

// readBehindBacklog adds the owners of the kinds that the oldest rows hide.
func (r *Relays) readBehindBacklog(ctx context.Context, d *dueOwners, req relay.ClaimEffects, limit int) error {
	earliest, isComplete, err := r.kinds.scan(ctx, r.db)
	if err != nil {
		return err
	}
	now, err := r.db.Now(ctx)
	if err != nil {
		return err
	}
	if !isComplete {
		d.next = min(d.next, kindScanPause)
	}
	var hidden []string
	hasBacklog := false // of a kind that has room
	for _, kind := range slices.Sorted(maps.Keys(earliest)) {
		switch {
		case earliest[kind].After(now):
			d.next = min(d.next, earliest[kind].Sub(now))
		case roomOf(req.KindLimits, kind, req.Owners) == 0:
		case len(d.byKind[kind]) < limit/2:
			hidden = append(hidden, kind)
		default:
			hasBacklog = true
		}
	}
	if len(hidden) > 0 {
		err = d.read(ctx, r.db, hidden, limit/len(hidden)+1)
	}
	d.hasMore = hasBacklog || len(hidden) > 0 && d.hasMore
	return err
}

// read adds a page of each kind, or without kinds the oldest rows.
func (d *dueOwners) read(ctx context.Context, db driver.Reader, kinds []string, limit int) error {
	marks := table.Find(marksOf)
	leases := table.Find(relayLeasesOf)
	for _, kind := range kinds {
		marks.Add(schema.MarkRow{Kind: kind})
		leases.Add(leaseOfKind(kind))
	}
	if len(kinds) == 0 {
		marks = table.Find(allMarks, schema.MarkRow{At: -1})
		leases = table.Find(allRelayLeases, schema.RelayLeaseRow{OwnerLease: relayrules.OwnerLease{At: time.UnixMicro(-1)}})
	}
	marks.Limit = limit
	leases.Limit = limit
	if err := db.Read(ctx, &marks.Read, &leases.Read); err != nil {
		return err
	}
	now, err := db.Now(ctx)
	if err != nil {
		return err
	}
	d.now = now
	var dueLeases, dueMarks int
	for row := range leases.Each {
		if row.At.After(now) {
			d.next = min(d.next, row.At.Sub(now))
			continue
		}
		dueLeases++
		d.add(row.Owner, row.Kind)
		if row.Begin(durable.Effect{ID: row.EffectID}).LostAttempts() > 0 {
			d.takenOver = append(d.takenOver, row.Owner)
		}
	}
	for row := range marks.Each {
		if at := time.UnixMicro(row.At); at.After(now) {
			d.next = min(d.next, at.Sub(now))
			continue
		}
		dueMarks++
		d.add(row.Owner, row.Kind)
		d.marks[row.Owner] = append(d.marks[row.Owner], row)
	}
	d.hasMore = max(dueLeases, dueMarks) >= limit
	return nil
}

func leaseOfKind(kind string) schema.RelayLeaseRow {
	return schema.RelayLeaseRow{OwnerLease: relayrules.OwnerLease{Kind: kind}}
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
	kinds := slices.Sorted(maps.Keys(d.byKind))
	first := randomBelow(max(len(kinds), 1)) // no kind wins every tie
	var queues []*kindQueue
	for _, kind := range slices.Concat(kinds[first:], kinds[:first]) {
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

// someOf returns up to n neighbours from a random position. Relays that claim at the same time should not all choose
// the same owners.
func someOf(owners []int64, n int) []int64 {
	if len(owners) <= n {
		return owners
	}
	first := randomBelow(len(owners) - n + 1)
	return owners[first : first+n]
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

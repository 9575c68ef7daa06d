package outbox

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A relay for some kinds finds an owner only by a mark or a lease of one of these kinds. So one of
// them must have the kind of the owner's first queued effect. Relays see to that when they settle.
// This file does so when somebody else has recorded the receipt.

var (
	marksAfter       = table.NewQuery(schema.MarkTable, "", "at kind owner_key effect_id")
	relayLeasesAfter = table.NewQuery(schema.RelayLeaseTable, "", "at owner_key", table.Show("owner_key kind at"))
)

// routeOwners lets the relay for each owner's first queued effect find the owner. The transaction
// must have locked the owners.
func routeOwners(ctx context.Context, tx driver.Tx, owners []int64) error {
	if len(owners) == 0 {
		return nil
	}
	owners = slices.Compact(slices.Sorted(slices.Values(owners)))
	first := findFirstQueued(owners)
	known := table.Find(relayLeaseOf)
	for _, owner := range owners {
		known.Add(schema.RelayLeaseRow{Owner: owner})
	}
	if err := tx.Read(ctx, &first.Read, &known.Read); err != nil {
		return err
	}
	leaseOf := map[int64]schema.RelayLeaseRow{}
	for lease := range known.Each {
		leaseOf[lease.Owner] = lease
	}
	marks := table.Put(schema.MarkTable)
	leases := table.Put(schema.RelayLeaseTable)
	for effect := range first.Each {
		switch lease := leaseOf[effect.Owner]; {
		case lease.At.IsZero():
			// With the time of the commit, a repetition writes the same mark.
			marks.Add(ownerrows.MarkOf(effect))
		case lease.Kind != effect.Kind:
			lease.Kind = effect.Kind
			leases.Add(lease)
		}
	}
	if marks.Rows.Len()+leases.Rows.Len() > 0 {
		tx.Notify(ownerrows.EffectsNotice)
	}
	return tx.Write(ctx, marks.Write, leases.Write)
}

func findFirstQueued(owners []int64) *table.Read[schema.EffectRow] {
	first := table.Find(firstQueued)
	first.Limit = 1
	for _, owner := range owners {
		first.Add(schema.EffectRow{Owner: owner, Phase: schema.EffectQueued})
	}
	return first
}

// RouteAfterReceipts routes the owners for whose earlier effects the batch has written receipts.
func RouteAfterReceipts(ctx context.Context, tx driver.Tx, b *ownerrows.Batch) error {
	var owners []int64
	for _, r := range b.Requests {
		for _, receipt := range r.Plan.Receipts {
			isNew := slices.ContainsFunc(r.Plan.Effects, func(e durable.Effect) bool { return e.ID == receipt.EffectID })
			if r.Writes() && !isNew {
				owners = append(owners, b.Owners[r.Touch.Owner].Key)
			}
		}
	}
	return routeOwners(ctx, tx, owners)
}

// Release 1c69713 records receipts without routing, also while it runs beside this one. So a relay
// for some kinds sweeps through the marks and leases of the other kinds, a page at a time.
const (
	sweepPage      = 256         // marks, and as many leases
	sweepPagePause = time.Second // after a page without a misrouted owner
	sweepPause     = time.Minute // after the last page
)

// A sweep is the position of a search for misrouted owners.
type sweep struct {
	mark  schema.MarkRow       // the last one that was checked
	lease schema.RelayLeaseRow // likewise
	due   time.Time            // of the next page, by the store's clock
}

func newSweep(due time.Time) sweep {
	s := sweep{due: due}
	s.mark.At = math.MinInt64
	s.lease.At = time.UnixMicro(math.MinInt64)
	return s
}

// sweeps has a sweep for each list of kinds, and the one after a wrong clock. It is safe for concurrent use.
type sweeps struct {
	clock clockRepair // has its own locks

	mu      sync.Mutex
	byKinds map[string]sweep
}

func (s *sweeps) load(kinds []string) sweep {
	s.mu.Lock()
	defer s.mu.Unlock()
	if known, ok := s.byKinds[strings.Join(kinds, "\x00")]; ok {
		return known
	}
	return newSweep(time.Time{})
}

func (s *sweeps) save(kinds []string, position sweep) {
	s.mu.Lock()
	defer s.mu.Unlock()
	txn.Put(&s.byKinds, strings.Join(kinds, "\x00"), position)
}

// sweepOtherKinds routes the misrouted owners of the next page, if it is due. Locked owners are left
// for the next sweep.
func (r *Relays) sweepOtherKinds(ctx context.Context, kinds []string) error {
	if len(kinds) == 0 { // such a relay finds every owner
		return nil
	}
	position := r.sweeps.load(kinds)
	now, err := r.db.Now(ctx)
	isWaiting := now.Before(position.due) && !clockjump.IsAhead(position.due.Add(-sweepPause), now)
	if err != nil || isWaiting {
		return err
	}
	misrouted, err := position.advance(ctx, r.db, kinds, now)
	if err != nil {
		return err
	}
	if len(misrouted) > 0 {
		err = r.change(ctx, "claim", func(ctx context.Context, tx driver.Tx) error {
			return routeUnlocked(ctx, tx, misrouted)
		})
	}
	if _, isBusy := errors.AsType[*store.BusyError](err); isBusy {
		return nil // the next claim repeats the page
	}
	if err == nil {
		r.sweeps.save(kinds, position)
	}
	return err
}

// routeUnlocked routes those of the owners that no other transaction has locked.
func routeUnlocked(ctx context.Context, tx driver.Tx, owners []int64) error {
	locked, err := ownerrows.LockFree(ctx, tx, slices.Values(owners))
	if err != nil {
		return err
	}
	return routeOwners(ctx, tx, slices.Collect(maps.Keys(locked)))
}

// advance reads a page. It returns the owners that wait for a relay of another kind, although their
// first effect has one of these kinds.
func (s *sweep) advance(ctx context.Context, db driver.Reader, kinds []string, now time.Time) (misrouted []int64, err error) {
	marks := table.Find(marksAfter, s.mark)
	marks.Limit = sweepPage
	leases := table.Find(relayLeasesAfter, s.lease)
	leases.Limit = sweepPage
	if err := db.Read(ctx, &marks.Read, &leases.Read); err != nil {
		return nil, err
	}
	var others []int64
	for mark := range marks.Each {
		s.mark = mark
		if mark.Effect == "" && !slices.Contains(kinds, mark.Kind) {
			others = append(others, mark.Owner)
		}
	}
	for lease := range leases.Each {
		s.lease = lease
		if !slices.Contains(kinds, lease.Kind) {
			others = append(others, lease.Owner)
		}
	}
	slices.Sort(others)
	first := findFirstQueued(slices.Compact(others))
	if err := db.Read(ctx, &first.Read); err != nil {
		return nil, err
	}
	for effect := range first.Each {
		if slices.Contains(kinds, effect.Kind) {
			misrouted = append(misrouted, effect.Owner)
		}
	}
	hasMoreMarks := marks.Found.Len() == sweepPage && s.mark.At <= now.UnixMicro() // later ones are timers
	switch {
	case !hasMoreMarks && leases.Found.Len() < sweepPage:
		*s = newSweep(now.Add(sweepPause))
	case len(misrouted) == 0:
		s.due = now.Add(sweepPagePause)
	}
	return misrouted, nil
}

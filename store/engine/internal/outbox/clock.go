package outbox

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var wholeLeasesAfter = table.NewQuery(schema.RelayLeaseTable, "", "at owner_key")

// A clockRepair brings back the leases, pauses and marks that were written while the store's clock was ahead. Such a mark is due,
// but the marks of timers can hide it. The repair costs nothing until a search sees the time go back, or finds such a lease. Then it
// waits until each live lease must have been renewed, and reads the future of both tables once, a page in each search.
type clockRepair struct {
	watch clockjump.Watch

	mu       sync.Mutex // is held during a step; nobody waits for it
	since    time.Time  // of the repair that position belongs to
	position repairPosition
}

// A repairPosition has the last mark and the last lease that a repair has checked.
type repairPosition struct {
	mark  schema.MarkRow
	lease schema.RelayLeaseRow
}

const repairPage = 256 // marks, and as many leases

var marksAfter = table.NewQuery(schema.MarkTable, "", "at kind owner_key effect_id")

// repairTimes takes the result of a search, and carries out a step of the repair if one is due. It reports whether that has changed
// anything.
func (r *Relays) repairTimes(ctx context.Context, found *dueOwners) (hasChanged bool, err error) {
	c := &r.clock
	now := found.now
	if now.IsZero() || r.settlement != nil { // it has read nothing, or runs in a user's transaction
		return false, nil
	}
	c.watch.See(now)
	if found.hasLeaseAhead {
		c.watch.Suspect(now)
	}
	since, isDue := c.watch.Due(relay.MaxLease)
	if !isDue || !c.mu.TryLock() {
		return false, nil
	}
	defer c.mu.Unlock()
	if !c.since.Equal(since) {
		c.since = since
		c.position = repairPosition{mark: schema.MarkRow{At: now.UnixMicro()}}
		c.position.lease.At = now
	}
	next := c.position
	marks := table.Find(marksAfter, next.mark)
	marks.Limit = repairPage
	leases := table.Find(wholeLeasesAfter, next.lease)
	leases.Limit = repairPage
	if err := r.db.Read(ctx, &marks.Read, &leases.Read); err != nil {
		return false, err
	}
	var ahead timesAhead
	for mark := range marks.Each {
		next.mark = mark
		if mark.Effect == "" && clockjump.IsAhead(time.UnixMicro(mark.At), now) {
			ahead.marks = append(ahead.marks, mark)
			ahead.owners = append(ahead.owners, mark.Owner)
		}
	}
	for lease := range leases.Each {
		next.lease = lease
		if lease.IsAhead(now) {
			ahead.owners = append(ahead.owners, lease.Owner)
		}
	}
	if len(ahead.owners) > 0 {
		if err := r.change(ctx, "claim", ahead.bringBack); err != nil {
			return false, err
		}
	}
	c.position = next
	if marks.Found.Len() < repairPage && leases.Found.Len() < repairPage {
		c.watch.Done(since)
		c.since = time.Time{}
	}
	return len(ahead.owners) > 0, nil
}

// timesAhead are the owners whose leases or marks lie too far in the future, and those marks.
type timesAhead struct {
	owners []int64
	marks  []schema.MarkRow
}

// bringBack makes the owners due now. It leaves the lease of a locked owner to the next repair, which that lease asks for. A mark
// needs no lock, because it only says where to look.
func (a timesAhead) bringBack(ctx context.Context, tx driver.Tx) error {
	locked, err := ownerrows.LockFree(ctx, tx, slices.Values(a.owners))
	if err != nil {
		return err
	}
	known := table.Find(relayLeaseOf)
	for owner := range locked {
		known.Add(schema.RelayLeaseRow{Owner: owner})
	}
	if err := tx.Read(ctx, &known.Read); err != nil {
		return err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	leases := table.Put(schema.RelayLeaseTable)
	for lease := range known.Each {
		if lease.IsAhead(now) {
			lease.At = time.UnixMicro(now.UnixMicro()).UTC()
			leases.Add(lease)
		}
	}
	var moved []schema.MarkRow
	for _, mark := range a.marks {
		mark.At = now.UnixMicro()
		moved = append(moved, mark)
	}
	tx.Notify(ownerrows.EffectsNotice)
	return tx.Write(ctx, leases.Write, table.Delete(schema.MarkTable, a.marks...).Write, table.Put(schema.MarkTable, distinct(moved)...).Write)
}

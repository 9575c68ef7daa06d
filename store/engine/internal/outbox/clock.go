package outbox

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/maintenance"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var wholeLeasesAfter = table.NewQuery(schema.RelayLeaseTable, "", "at owner_key")

// A clockRepair brings back the leases, pauses and marks that were written while the store's clock was ahead. Such a mark is due,
// but the marks of timers can hide it. The repair reads the future of both tables, a page in each search.
type clockRepair struct {
	maintenance.ClockRepair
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
	c.See(now)
	if found.hasLeaseAhead {
		c.Suspect(now)
	}
	err = c.Run(relay.MaxLease, func(_ time.Time, isFirst bool) (isRoundOver bool, err error) {
		if isFirst {
			c.position = repairPosition{mark: schema.MarkRow{At: now.UnixMicro()}}
			c.position.lease.At = now
		}
		hasChanged, isRoundOver, err = r.repairNextPage(ctx, now)
		return isRoundOver, err
	})
	return hasChanged, err
}

func (r *Relays) repairNextPage(ctx context.Context, now time.Time) (hasChanged, isLast bool, err error) {
	next := r.clock.position
	marks := table.Find(marksAfter, next.mark)
	marks.Limit = repairPage
	leases := table.Find(wholeLeasesAfter, next.lease)
	leases.Limit = repairPage
	if err := r.db.Read(ctx, &marks.Read, &leases.Read); err != nil {
		return false, false, err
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
			return false, false, err
		}
	}
	r.clock.position = next
	isLast = marks.Found.Len() < repairPage && leases.Found.Len() < repairPage
	return len(ahead.owners) > 0, isLast, nil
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

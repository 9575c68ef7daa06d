package outbox

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/maintenance"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

const repairPage = 256 // owners

// A clockRepair brings back the leases, delays and queue entries that were written while the store's clock was ahead.
// Such a queue entry is due, but leases and delays can hide it. The repair reads a page of the index in each search.
type clockRepair struct {
	maintenance.ClockRepair
	last schema.OwnerRow // that it has checked
}

// repairTimes takes the result of a search, and carries out a step of the repair if one is due. It reports whether that has changed
// anything.
func (r *Relays) repairTimes(ctx context.Context, found *dueOwners) (hasChanged bool, err error) {
	c := r.clock
	now := found.now
	if c == nil { // it runs in a user's transaction
		return false, nil
	}
	c.See(now)
	if found.hasLeaseAhead {
		c.Suspect(now)
	}
	err = c.Run(relay.MaxLease, func(_ time.Time, isFirst bool) (isRoundOver bool, err error) {
		if isFirst {
			c.last = schema.BeforeDueOwners()
		}
		hasChanged, isRoundOver, err = r.repairNextPage(ctx, now)
		return isRoundOver, err
	})
	return hasChanged, err
}

func (r *Relays) repairNextPage(ctx context.Context, now time.Time) (hasChanged, isLast bool, err error) {
	page, err := table.Get(ctx, r.db, firstDue, repairPage, r.clock.last)
	if err != nil {
		return false, false, err
	}
	last := r.clock.last
	var ahead []int64
	for _, last = range page {
		if last.Lease.IsAhead(now) {
			ahead = append(ahead, last.Key)
		}
	}
	if len(ahead) > 0 {
		err := r.change(ctx, "claim", func(ctx context.Context, tx driver.Tx) error { return bringBack(ctx, tx, ahead) })
		if err != nil {
			return false, false, err
		}
	}
	r.clock.last = last
	return len(ahead) > 0, len(page) < repairPage, nil
}

// bringBack makes owners due now. It leaves a locked owner to the next repair, which that owner asks for.
func bringBack(ctx context.Context, tx driver.Tx, keys []int64) error {
	locked, err := ownerrows.LockFree(ctx, tx, slices.Values(keys))
	if err != nil {
		return err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	entries := table.Update(schema.OwnerTable, ownerrows.SetQueueEntry)
	for _, owner := range locked {
		if owner.Lease.IsAhead(now) {
			owner.Lease.At = now
			entries.Add(owner)
		}
	}
	tx.Notify(ownerrows.EffectsNotice)
	return tx.Write(ctx, entries.Write)
}

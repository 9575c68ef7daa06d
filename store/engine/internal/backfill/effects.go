package backfill

import (
	"context"
	"maps"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/outbox"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A relay for some kinds finds an owner only by a mark or a lease of one of them. Release 1c69713 records a receipt without passing
// the owner on to the kind of its next effect.

var (
	marksAfter  = table.NewQuery(schema.MarkTable, "", "kind at owner_key effect_id")
	leasesAfter = table.NewQuery(schema.RelayLeaseTable, "", "owner_key", table.Show("owner_key kind at"))
	leaseOf     = table.NewQuery(schema.RelayLeaseTable, "owner_key", "", table.Show("owner_key kind at"))
	lockOwner   = table.NewQuery(schema.OwnerTable, "owner_key", "", table.Locked)
)

func routeMarks(ctx context.Context, db driver.Driver, at *position) (isLast bool, err error) {
	page := table.Find(marksAfter, schema.MarkRow{Kind: at.Name, At: at.At, Owner: at.Key, Effect: at.Second})
	page.Limit = pageRows
	if err := db.Read(ctx, &page.Read); err != nil {
		return false, err
	}
	kinds := map[int64][]string{}
	for mark := range page.Each {
		*at = position{Part: at.Part, Name: mark.Kind, At: mark.At, Key: mark.Owner, Second: mark.Effect}
		if mark.Effect == "" { // the others are timers
			kinds[mark.Owner] = append(kinds[mark.Owner], mark.Kind)
		}
	}
	return page.Found.Len() < pageRows, route(ctx, db, kinds)
}

func routeLeases(ctx context.Context, db driver.Driver, at *position) (isLast bool, err error) {
	page := table.Find(leasesAfter, schema.RelayLeaseRow{Owner: at.Key})
	page.Limit = pageRows
	if err := db.Read(ctx, &page.Read); err != nil {
		return false, err
	}
	kinds := map[int64][]string{}
	for lease := range page.Each {
		at.Key = lease.Owner
		if !lease.At.IsZero() { // otherwise the owner is idle
			kinds[lease.Owner] = nil
		}
	}
	return page.Found.Len() < pageRows, route(ctx, db, kinds)
}

// route takes the kinds of some owners' marks, and routes the owners whose first queued effect has neither one of these nor that of
// their lease.
func route(ctx context.Context, db driver.Driver, kinds map[int64][]string) error {
	if len(kinds) == 0 {
		return nil
	}
	keys := slices.Sorted(maps.Keys(kinds))
	first := outbox.FindFirstQueued(keys)
	leases := table.Find(leaseOf)
	for _, key := range keys {
		leases.Add(schema.RelayLeaseRow{Owner: key})
	}
	if err := db.Read(ctx, &first.Read, &leases.Read); err != nil {
		return err
	}
	for lease := range leases.Each {
		if !lease.At.IsZero() {
			kinds[lease.Owner] = append(kinds[lease.Owner], lease.Kind)
		}
	}
	var misrouted []schema.OwnerRow
	for effect := range first.Each {
		if !slices.Contains(kinds[effect.Owner], effect.Kind) {
			misrouted = append(misrouted, schema.OwnerRow{Key: effect.Owner})
		}
	}
	if len(misrouted) == 0 {
		return nil
	}
	return change(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		locked := table.Find(lockOwner, misrouted...)
		if err := tx.Read(ctx, &locked.Read); err != nil {
			return err
		}
		var owners []int64
		for owner := range locked.Each {
			owners = append(owners, owner.Key)
		}
		return outbox.RouteOwners(ctx, tx, owners)
	})
}

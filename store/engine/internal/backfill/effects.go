package backfill

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"

	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/outbox"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Formats 1 to 7 have found the work of relays by the tables relay_marks and relay_leases. The conversion keeps the
// leases that are in use, with their attempts. It needs no marks, because the index of pending effects says it all.
//
// Postgres and SQLite copy the leases in their step, and drop both tables. Other databases keep them, empty.

var (
	formerMarksAfter  = table.NewQuery(schema.FormerMarkTable, "", "kind at owner_key effect_id")
	formerLeasesAfter = table.NewQuery(schema.FormerLeaseTable, "", "owner_key")
	lockOwner         = table.With(schema.OwnerByKey, table.Locked)
	timerByKey        = table.NewQuery(schema.TimerTable, "kind at owner_key effect_id", "")
	withoutPayload    = table.Show("owner_key effect_id accepted_at kind not_before phase")
	pendingAfter      = table.NewQuery(schema.OutboxTable, "", "owner_key phase accepted_at effect_id", withoutPayload)
	effectPhases      = table.With(schema.EffectByID, withoutPayload)
)

// retired stands for a part that a later one has replaced.
func retired(context.Context, driver.Driver, *position) (isLast bool, err error) { return true, nil }

// readFormer reads a page of a former table. It finds nothing if the database has no such table.
func readFormer(ctx context.Context, db driver.Reader, page *driver.Read) error {
	id, err := txn.ReadProperty(ctx, db, schema.PropertyByName, schema.IDProperty)
	if err != nil || id == "" { // no relay has ever worked here
		return err
	}
	page.Limit = pageRows
	err = db.Read(ctx, page)
	if !isMissingTable(err) {
		return err
	}
	// A damaged row gets the same error, so ask again for no rows.
	nothing := driver.Read{Query: &driver.Query{Table: page.Table, Equal: page.Table.Key}, LookUps: driver.Rows{Width: page.Table.Key}}
	nothing.LookUps.Values = table.Lowest(page.Table, math.MinInt64)
	if page.Found.Values = nil; isMissingTable(db.Read(ctx, &nothing)) {
		return nil
	}
	return err
}

func isMissingTable(err error) bool {
	return errors.As(err, new(*store.UnusableError)) || errors.As(err, new(*store.SchemaVersionError))
}

// moveLeases moves a page of the former leases into the rows of their owners.
func moveLeases(ctx context.Context, db driver.Driver, at *position) (isLast bool, err error) {
	page := table.Find(formerLeasesAfter, schema.FormerLeaseRow{Owner: at.Key})
	if err := readFormer(ctx, db, &page.Read); err != nil || page.Found.Len() == 0 {
		return true, err
	}
	leases := page.Rows()
	at.Key = leases[len(leases)-1].Owner
	return len(leases) < pageRows, change(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		if err := AdoptLeases(ctx, tx, leases); err != nil {
			return err
		}
		return tx.Write(ctx, table.Delete(schema.FormerLeaseTable, leases...).Write)
	})
}

// AdoptLeases gives owners their former leases, unless these are idle, or the owners have been claimed since. A later
// part of the backfill puts the owners into the index.
func AdoptLeases(ctx context.Context, tx driver.Tx, leases []schema.FormerLeaseRow) error {
	locked := table.Find(lockOwner)
	byOwner := map[int64]relayrules.OwnerLease{}
	for _, row := range leases {
		if !row.At.IsZero() {
			byOwner[row.Owner] = row.OwnerLease
			locked.Add(schema.OwnerRow{Key: row.Owner})
		}
	}
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return err
	}
	entries := table.Update(schema.OwnerTable, ownerrows.SetQueueEntry)
	for owner := range locked.Each {
		if owner.Lease.Epoch == 0 && owner.Closed != schema.OwnerErased {
			owner.Lease = byOwner[owner.Key]
			entries.Add(owner)
		}
	}
	return tx.Write(ctx, entries.Write)
}

// routeEffects lets relays find a page of the pending effects: the queued ones by their owners, and the others by
// timers.
func routeEffects(ctx context.Context, db driver.Driver, at *position) (isLast bool, err error) {
	after := schema.EffectRow{Owner: at.Key, Phase: cmp.Or(schema.EffectPhase(at.Phase), schema.EffectQueued)}
	after.AcceptedAt, after.ID = at.Number, at.Name
	effects, err := table.Get(ctx, db, pendingAfter, pageRows, after)
	if len(effects) == 0 {
		return true, err
	}
	last := effects[len(effects)-1]
	*at = position{Part: at.Part, Key: last.Owner, Phase: schema.Phase(last.Phase), Number: last.AcceptedAt, Name: last.ID}
	if writes, err := planRoutes(ctx, db, schema.OwnerByKey, effects); err != nil || writes == nil {
		return len(effects) < pageRows, err
	}
	return len(effects) < pageRows, change(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		writes, err := planRoutes(ctx, tx, lockOwner, effects)
		if err != nil {
			return err
		}
		tx.Notify(ownerrows.EffectsNotice)
		return tx.Write(ctx, writes...)
	})
}

// planRoutes returns the queue entries and the timers that some effects lack, or nil. byKey finds their owners.
func planRoutes(ctx context.Context, db driver.Reader, byKey *table.Query[schema.OwnerRow], effects []schema.EffectRow) ([]driver.Write, error) {
	found := table.Find(byKey)
	delayed := table.Find(effectPhases)
	known := table.Find(timerByKey)
	for i, e := range effects {
		if i == 0 || e.Owner != effects[i-1].Owner {
			found.Add(schema.OwnerRow{Key: e.Owner})
		}
		if e.Phase == schema.EffectDelayed {
			delayed.Add(e)
			known.Add(schema.TimerOf(e.Owner, e.Effect))
		}
	}
	if err := db.Read(ctx, &found.Read, &delayed.Read, &known.Read); err != nil {
		return nil, err
	}
	now, err := db.Now(ctx)
	if err != nil {
		return nil, err
	}
	owners := slices.DeleteFunc(found.Rows(), func(owner schema.OwnerRow) bool { return !owner.IsLive() })
	first, err := outbox.ReadFirstQueued(ctx, db, owners)
	timers, stored := table.Put(schema.TimerTable), known.Rows()
	for e := range delayed.Each {
		isLive := slices.ContainsFunc(owners, func(owner schema.OwnerRow) bool { return owner.Key == e.Owner })
		if timer := schema.TimerOf(e.Owner, e.Effect); isLive && e.Phase == schema.EffectDelayed && !slices.Contains(stored, timer) {
			timers.Add(timer)
		}
	}
	entries := table.Update(schema.OwnerTable, ownerrows.SetQueueEntry)
	for _, owner := range owners {
		before, since := owner.DueKind, first[owner.Key].CommittedAt // so that the owners keep their order
		if since.After(now) {
			since = now
		}
		if owner.Route(first[owner.Key].Effect, since); owner.DueKind != before {
			entries.Add(owner)
		}
	}
	if err != nil || timers.Rows.Len()+entries.Rows.Len() == 0 {
		return nil, err
	}
	return []driver.Write{timers.Write, entries.Write}, nil
}

// deleteMarks deletes a page of the former marks. Those of timers have the ids of effects, which an erasure must not
// leave.
func deleteMarks(ctx context.Context, db driver.Driver, at *position) (isLast bool, err error) {
	page := table.Find(formerMarksAfter, schema.TimerRow{Kind: at.Name, At: at.At, Owner: at.Key, Effect: at.Second})
	if err := readFormer(ctx, db, &page.Read); err != nil || page.Found.Len() == 0 {
		return true, err
	}
	marks := page.Rows()
	last := marks[len(marks)-1]
	*at = position{Part: at.Part, Name: last.Kind, At: last.At, Key: last.Owner, Second: last.Effect}
	return len(marks) < pageRows, change(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		return tx.Write(ctx, table.Delete(schema.FormerMarkTable, marks...).Write)
	})
}

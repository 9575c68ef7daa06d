package outbox

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// An OwnedEffect is an effect without its payload, and its owner.
type OwnedEffect struct {
	schema.EffectRow
	OwnerRow *schema.OwnerRow
}

// FindEffects returns those of some effects that exist, unless their owners are erased.
func FindEffects(ctx context.Context, db driver.Reader, refs []inspect.EffectRef) ([]OwnedEffect, error) {
	_, effects, err := findEffects(ctx, db, table.Find(schema.OwnerByID), refs)
	return effects, err
}

// lockMessages is [FindEffects] with the locks of the owners. now is the store's time once it has them.
func lockMessages(ctx context.Context, tx driver.Tx, refs ...inspect.EffectRef) (owners []schema.OwnerRow, messages []OwnedEffect, now time.Time, err error) {
	locked := table.Find(schema.LockOwner)
	locked.Eager = true
	if owners, messages, err = findEffects(ctx, tx, locked, refs); err == nil {
		now, err = tx.Now(ctx)
	}
	return owners, messages, now, err
}

func findEffects(ctx context.Context, db driver.Reader, byID *table.Read[schema.OwnerRow], refs []inspect.EffectRef) (owners []schema.OwnerRow, effects []OwnedEffect, err error) {
	ids := map[string][]string{}
	for _, e := range refs {
		if !slices.Contains(ids[e.Owner], e.ID) {
			ids[e.Owner] = append(ids[e.Owner], e.ID)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(ids)) {
		byID.Add(schema.OwnerRow{ID: id})
	}
	if err := db.Read(ctx, &byID.Read); err != nil {
		return nil, nil, err
	}
	owners = slices.DeleteFunc(byID.Rows(), func(owner schema.OwnerRow) bool { return !owner.IsLive() })
	read := table.Find(effectStates)
	for _, owner := range owners {
		for _, id := range ids[owner.ID] {
			read.Add(effectOf(owner.Key, id))
		}
	}
	err = db.Read(ctx, &read.Read)
	for row := range read.Each {
		effects = append(effects, OwnedEffect{row, ownerWithKey(owners, row.Owner)})
	}
	return owners, effects, err
}

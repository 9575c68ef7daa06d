package outbox

import (
	"context"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var anyPending = table.NewQuery(schema.OutboxTable, "owner_key phase", "", table.Show("effect_id"))

// CheckErasable looks for pending effects beforehand, so that a refused erasure does not close the owner.
func CheckErasable(ctx context.Context, db driver.Reader, id string) error {
	owners := table.Find(schema.OwnerByID, schema.OwnerRow{ID: id})
	if err := db.Read(ctx, &owners.Read); err != nil {
		return err
	}
	for owner := range owners.Each {
		if owner.Closed == schema.OwnerErased {
			break
		}
		if err := RefusePending(ctx, db, owner); err != nil {
			return err
		}
		if err := refuseDueTimers(ctx, db, owner); err != nil {
			return err
		}
	}
	return nil
}

// RefusePending returns a [*durable.PendingEffectsError] if the owner has effects that are queued or parked.
func RefusePending(ctx context.Context, db driver.Reader, owner schema.OwnerRow) error {
	pending := table.Find(anyPending, schema.EffectRow{Owner: owner.Key, Phase: schema.EffectQueued}, schema.EffectRow{Owner: owner.Key, Phase: schema.EffectParked})
	pending.Limit = 1
	if err := db.Read(ctx, &pending.Read); err != nil {
		return err
	}
	for e := range pending.Each {
		return &durable.PendingEffectsError{Owner: owner.ID, EffectID: e.ID}
	}
	return nil
}

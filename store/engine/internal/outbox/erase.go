package outbox

import (
	"context"
	"strings"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	anyPending  = table.NewQuery(schema.OutboxTable, "owner_key phase", "", table.Show("effect_id"))
	timersAfter = table.NewQuery(schema.OutboxTable, "owner_key phase", "accepted_at effect_id", table.Merged, table.Show(pendingColumns))
)

// CheckErasable looks for pending effects beforehand, so that a refused erasure does not close the owner.
//
// A timer is an effect with a time of its own. The erasure discards the timers that are not due. One whose time has
// come only waits for a relay, like any effect.
func CheckErasable(ctx context.Context, db driver.Reader, owner schema.OwnerRow) error {
	if !owner.IsLive() {
		return nil
	}
	if err := RefusePending(ctx, db, owner); err != nil {
		return err
	}
	now, err := db.Now(ctx)
	if err != nil {
		return err
	}
	return table.EachPage(ctx, db, timersAfter, schema.EffectRow{Owner: owner.Key, Phase: schema.EffectDelayed}, func(page *table.Read[schema.EffectRow]) error {
		for e := range page.Each {
			if !e.NotBefore.After(now) {
				return &durable.PendingEffectsError{Owner: owner.ID, EffectID: e.ID}
			}
		}
		return nil
	})
}

// RefusePending returns a [*durable.PendingEffectsError] if the owner has effects that are queued or parked.
func RefusePending(ctx context.Context, db driver.Reader, owner schema.OwnerRow) error {
	queued, parked := schema.EffectRow{Owner: owner.Key, Phase: schema.EffectQueued}, schema.EffectRow{Owner: owner.Key, Phase: schema.EffectParked}
	pending, err := table.Get(ctx, db, anyPending, 1, queued, parked)
	if len(pending) > 0 {
		return &durable.PendingEffectsError{Owner: owner.ID, EffectID: pending[0].ID}
	}
	return err
}

// RejectAwaitedTimers rejects the timers whose receipts the ledger waits for. Otherwise their messages would wait for
// ever. The owner is closed, and has no other pending effects.
func RejectAwaitedTimers(ctx context.Context, db driver.Driver, owner schema.OwnerRow) error {
	timers, err := table.Get(ctx, db, anyPending, 1, schema.EffectRow{Owner: owner.Key, Phase: schema.EffectDelayed})
	if err != nil || len(timers) == 0 {
		return err
	}
	var awaited []inspect.EffectRef
	prefix := ack.EffectID(owner.ID, "")
	err = ledger.EachAwaiting(ctx, db, func(r ack.Record) {
		if id, ok := strings.CutPrefix(r.Handoff, prefix); ok {
			awaited = append(awaited, inspect.EffectRef{Owner: owner.ID, ID: id})
		}
	})
	if err == nil {
		_, err = reject(ctx, db, awaited, unknownOwnerErasure(owner.ID))
	}
	return err
}

func unknownOwnerErasure(owner string) func(error) error {
	return func(err error) error {
		return &durable.UnknownOutcomeError{Op: durable.OpEraseOwner, Owner: owner, Err: err}
	}
}

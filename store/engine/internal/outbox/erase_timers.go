package outbox

import (
	"context"
	"crypto/rand"
	"strings"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A timer is an effect with a time of its own. The erasure of an owner discards the timers that are not due.
var timersAfter = table.NewQuery(schema.OutboxTable, "owner_key phase", "accepted_at effect_id", table.Merged, table.Show("owner_key effect_id accepted_at kind not_before phase"))

// refuseDueTimers returns a [*durable.PendingEffectsError] if the time of a timer has come: it only waits for a relay, like any effect.
func refuseDueTimers(ctx context.Context, r driver.Reader, owner schema.OwnerRow) error {
	now, err := r.Now(ctx)
	if err != nil {
		return err
	}
	return table.EachPage(ctx, r, timersAfter, schema.EffectRow{Owner: owner.Key, Phase: schema.EffectDelayed}, func(page *table.Read[schema.EffectRow]) error {
		for e := range page.Each {
			if !e.NotBefore.After(now) {
				return &durable.PendingEffectsError{Owner: owner.ID, EffectID: e.ID}
			}
		}
		return nil
	})
}

// RejectAwaitedTimers rejects the timers whose receipts the ledger waits for. Otherwise their messages would wait for ever.
func RejectAwaitedTimers(ctx context.Context, db driver.Reader, owners durable.Store, owner schema.OwnerRow) error {
	timers := table.Find(anyPending, schema.EffectRow{Owner: owner.Key, Phase: schema.EffectDelayed})
	timers.Limit = 1
	if err := db.Read(ctx, &timers.Read); err != nil || timers.Found.Len() == 0 {
		return err
	}
	awaited := table.Find(effectStates)
	prefix := ack.EffectID(owner.ID, "")
	seen := map[string]bool{} // several messages can wait for one effect
	err := ledger.EachAwaiting(ctx, db, func(r ack.Record) {
		if id, ok := strings.CutPrefix(r.Handoff, prefix); ok && !seen[id] {
			seen[id] = true
			awaited.Add(schema.EffectRow{Owner: owner.Key, Effect: durable.Effect{ID: id}})
		}
	})
	if err != nil {
		return err
	}
	if err := db.Read(ctx, &awaited.Read); err != nil {
		return err
	}
	for e := range awaited.Each {
		if e.Phase != schema.EffectDelayed {
			continue
		}
		rejection := durable.TerminalReceipt{ID: rand.Text(), EffectID: e.ID, Outcome: durable.Rejected, Payload: durable.Payload{SchemaVersion: 1, CodecVersion: 1}}
		if _, err := owners.RecordReceipt(ctx, durable.RecordReceipt{Owner: owner.ID, Fence: owner.Fence, Receipt: rejection}); err != nil {
			return err
		}
	}
	return nil
}

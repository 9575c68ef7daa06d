package outbox

import (
	"cmp"
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// WakeEffect implements [relay.Waker].
//
// The delay after a failure is only the time in the owner's lease. Relays remember none, and the effects behind the failed one have
// none of their own. So one write lets all of them go, in their order.
func (r *Relays) WakeEffect(ctx context.Context, req relay.WakeEffect) error {
	owner, id := req.Owner, req.EffectID
	subject := countersign.NewSubject(countersign.EffectSubject, owner, id)
	act := audit.Act{Operator: req.Operator, Reason: req.Reason, Action: "run", Subject: subject}
	if err := r.check(ctx, cmp.Or(durable.CheckOwner(owner), countersign.CheckIdentity("effect id", id), act.Check())); err != nil {
		return err
	}
	var result inspect.DelayResult
	err := r.change(ctx, "end delay", func(ctx context.Context, tx driver.Tx) (err error) {
		result, err = endDelay(ctx, tx, owner, id, act)
		return err
	})
	switch {
	case err != nil || result.Outcome == inspect.EffectIsDue:
		return err
	case result.Outcome != inspect.DelayEnded:
		return &inspect.NotDelayedError{DelayResult: result}
	}
	r.changed(ownerrows.EffectsNotice)
	return nil
}

func endDelay(ctx context.Context, tx driver.Tx, owner, id string, act audit.Act) (inspect.DelayResult, error) {
	unknown := inspect.DelayResult{Outcome: inspect.EffectIsUnknown}
	locked := table.Find(schema.LockOwner, schema.OwnerRow{ID: owner})
	if err := tx.Read(ctx, &locked.Read); err != nil || locked.Found.Len() == 0 || locked.Row(0).Closed == schema.OwnerErased {
		return unknown, err
	}
	row := locked.Row(0)
	effects := table.Find(effectStates, effectOf(row.Key, id))
	queued := table.Find(queuedStates, schema.EffectRow{Owner: row.Key, Phase: schema.EffectQueued})
	queued.Limit = 1
	if err := tx.Read(ctx, &effects.Read, &queued.Read); err != nil || effects.Found.Len() == 0 {
		return unknown, err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return unknown, err
	}
	now = eventrules.Microseconds(now)
	var first string
	for e := range queued.Each {
		first = e.ID
	}
	result := decideDelay(effects.Row(0), first, row.QueueEntry, now)
	if result.Outcome != inspect.DelayEnded {
		return result, nil
	}
	row.Lease.At = now // the attempts stay, so the effect is parked after as many as before
	tx.Notify(ownerrows.EffectsNotice)
	return result, tx.Write(ctx, table.Update(schema.OwnerTable, ownerrows.SetQueueEntry, row).Write, acts.Record(now, act.Operator, act.Reason, act.Action, act.Subject))
}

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
	err := r.change(ctx, "end delay", func(ctx context.Context, tx driver.Tx) error { return endDelay(ctx, tx, owner, id, act) })
	if err == nil {
		r.changed(ownerrows.EffectsNotice)
	}
	return err
}

func endDelay(ctx context.Context, tx driver.Tx, owner, id string, act audit.Act) error {
	owners, messages, now, err := lockMessages(ctx, tx, inspect.EffectRef{Owner: owner, ID: id})
	if err != nil || len(messages) == 0 {
		return cmp.Or[error](err, &inspect.NotDelayedError{DelayResult: inspect.DelayResult{Outcome: inspect.EffectIsUnknown}})
	}
	first, err := ReadFirstQueued(ctx, tx, owners)
	if err != nil {
		return err
	}
	row := owners[0]
	result := decideDelay(messages[0].EffectRow, first[row.Key].ID, row.QueueEntry, eventrules.Microseconds(now))
	if result.Outcome == inspect.EffectIsDue {
		return nil
	}
	if result.Outcome != inspect.DelayEnded {
		return &inspect.NotDelayedError{DelayResult: result}
	}
	row.Lease.At = now // the attempts stay, so the effect is parked after as many as before
	tx.Notify(ownerrows.EffectsNotice)
	entry := table.Update(schema.OwnerTable, ownerrows.SetQueueEntry, row)
	return tx.Write(ctx, entry.Write, acts.Record(now, act.Operator, act.Reason, act.Action, act.Subject))
}

package engine

import (
	"context"
	"crypto/rand"
	"strings"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
)

// A timer is an effect with a time of its own. The erasure of an owner discards the timers that are not due.
var timersAfter = pendingAfter.show("owner_key effect_id accepted_at kind not_before phase")

// refuseDueTimers returns a [*durable.PendingEffectsError] if the time of a timer has come: it only waits for a relay, like any effect.
func refuseDueTimers(ctx context.Context, r driver.Reader, owner ownerRow) error {
	now, err := r.Now(ctx)
	if err != nil {
		return err
	}
	return eachPage(ctx, r, timersAfter, effectRow{Owner: owner.Key, phase: effectDelayed}, func(page *reading[effectRow]) error {
		for e := range page.each {
			if !e.NotBefore.After(now) {
				return &durable.PendingEffectsError{Owner: owner.ID, EffectID: e.ID}
			}
		}
		return nil
	})
}

// deleteTimerMarks returns the write that deletes the marks of effects with a time. A mark has the effect's id, and stays until that
// time even if the effect gets a receipt before.
func deleteTimerMarks(effects *reading[effectRow]) driver.Write {
	marks := markTable.deletes()
	for e := range effects.each {
		if !e.NotBefore.IsZero() {
			marks.add(markRow{e.Kind, e.NotBefore.UnixMicro(), e.Owner, e.ID})
		}
	}
	return marks.Write
}

// rejectAwaitedTimers rejects the timers whose receipts the ledger waits for. Otherwise their messages would wait for ever.
func (o *Owners) rejectAwaitedTimers(ctx context.Context, owner ownerRow) error {
	timers := anyPending.find(effectRow{Owner: owner.Key, phase: effectDelayed})
	timers.Limit = 1
	if err := o.db.Read(ctx, &timers.Read); err != nil || timers.Found.Len() == 0 {
		return err
	}
	awaited := delayedByID.find()
	prefix := ack.EffectID(owner.ID, "")
	seen := map[string]bool{} // several messages can wait for one effect
	err := eachAwaiting(ctx, o.db, func(r ack.Record) {
		if id, ok := strings.CutPrefix(r.Handoff, prefix); ok && !seen[id] {
			seen[id] = true
			awaited.add(effectRow{Owner: owner.Key, Effect: durable.Effect{ID: id}})
		}
	})
	if err != nil {
		return err
	}
	if err := o.db.Read(ctx, &awaited.Read); err != nil {
		return err
	}
	for e := range awaited.each {
		if e.phase != effectDelayed {
			continue
		}
		rejection := durable.TerminalReceipt{ID: rand.Text(), EffectID: e.ID, Outcome: durable.Rejected, Payload: durable.Payload{SchemaVersion: 1, CodecVersion: 1}}
		if _, err := o.RecordReceipt(ctx, durable.RecordReceipt{Owner: owner.ID, Fence: owner.Fence, Receipt: rejection}); err != nil {
			return err
		}
	}
	return nil
}

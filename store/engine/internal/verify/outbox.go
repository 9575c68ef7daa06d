package verify

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	effectReceipt = table.With(schema.EffectByID, table.Show("owner_key effect_id phase receipt_id"))
	timerByKey    = table.NewQuery(schema.TimerTable, "kind at owner_key effect_id", "")
	parkedByID    = table.NewQuery(schema.ParkedTable, "owner_key effect_id", "", table.Show("owner_key effect_id resolved_at"))
)

func (c *ownerCheck) effect(r *schema.EffectRow) {
	what := fmt.Sprintf(", effect %q", r.ID)
	c.position("effect_position", what, r.AcceptedAt)
	c.version(what, r.Payload)
	c.effects++
	if !r.Origin.IsKnown && r.Origin != (relay.Origin{}) {
		c.wrong("effect_origin", what, "it has a cause or a tenant, but counts as a message of an earlier release")
	}
	if _, isOwn := r.OwnReceipt(); r.ReceiptID != "" && !isOwn {
		c.receiptOfEffect(what, r.ReceiptID, r.AcceptedAt)
	}
	switch {
	case r.ReceiptID != "" && r.Phase != 0, r.ReceiptID == "" && (r.Phase < schema.EffectQueued || r.Phase > schema.EffectParked):
		c.wrong("effect_phase", what, "phase %d does not fit the receipt %q", r.Phase, r.ReceiptID)
	case r.Phase == schema.EffectDelayed:
		refer(c.verifier, timerByKey, schema.TimerOf(c.key, r.Effect), func(timer *schema.TimerRow) {
			if timer == nil {
				c.wrong("timer_without_entry", what, "no relay will publish it")
			}
		})
	case r.Phase == schema.EffectParked:
		c.hasHolder = c.hasHolder || r.AcceptedAt == c.HeldAt
		refer(c.verifier, parkedByID, schema.ParkedRow{Owner: c.key, Effect: r.ID}, func(parked *schema.ParkedRow) {
			if parked == nil || !parked.ResolvedAt.IsZero() {
				c.wrong("parked_without_reason", what, "no operator can find it")
			}
		})
	case r.Phase == schema.EffectQueued && (c.firstQueued.ID == "" || durable.ComparePending(r.Effect, c.firstQueued.Effect) < 0):
		c.firstQueued = *r
		c.firstQueued.Payload.Bytes = nil
	}
}

func (c *ownerCheck) receiptOfEffect(what, receiptID string, acceptedAt uint64) {
	refer(c.verifier, schema.ReceiptHeads, schema.ReceiptRow{Owner: c.key, Receipt: durable.Receipt{ID: receiptID}}, func(r *schema.ReceiptRow) {
		switch {
		case r == nil:
			c.wrong("receipt_missing", what, "its receipt %q does not exist", receiptID)
		case r.RecordedAt < acceptedAt:
			c.wrong("receipt_position", what, "it is of position %d, and its receipt of position %d", acceptedAt, r.RecordedAt)
		}
	})
}

// timers verifies that each timer which relays wait for exists.
func (v *verifier) timers(ctx context.Context) error {
	return each(ctx, v, schema.TimerTable, func(m schema.TimerRow) {
		v.looked()
		if v.erasing[m.Owner] {
			return
		}
		refer(v, effectReceipt, schema.EffectRow{Owner: m.Owner, Effect: durable.Effect{ID: m.Effect}}, func(e *schema.EffectRow) {
			if e != nil {
				return
			}
			refer(v, schema.OwnerByKey, schema.OwnerRow{Key: m.Owner}, func(o *schema.OwnerRow) {
				if o != nil && o.Closed != schema.OwnerErased {
					v.wrong(0, "timer_missing", fmt.Sprintf("owner %q, effect %q", o.ID, m.Effect), "relays wait for this timer, which does not exist")
				}
			})
		})
	})
}

func (c *ownerCheck) referToEffect(id string, check func(*schema.EffectRow)) {
	refer(c.verifier, effectReceipt, schema.EffectRow{Owner: c.key, Effect: durable.Effect{ID: id}}, check)
}

func (c *ownerCheck) receipt(r *schema.ReceiptRow) {
	what := fmt.Sprintf(", receipt %q", r.ID)
	c.receipts++
	c.position("receipt_position", what, r.RecordedAt)
	c.version(what, r.Payload)
	switch {
	case r.Outcome != durable.Applied && r.Outcome != durable.Rejected:
		c.wrong("receipt_outcome", what, "%q is neither applied nor rejected", r.Outcome)
	case r.Fence > c.Fence:
		c.wrong("receipt_fence", what, "it has fence %d, and the owner has %d", r.Fence, moving(c.Fence))
	default:
		c.effectOfReceipt(what, r.EffectID, r.ID)
	}
}

func (c *ownerCheck) effectOfReceipt(what, effectID, receiptID string) {
	c.referToEffect(effectID, func(e *schema.EffectRow) {
		switch {
		case e == nil:
			c.wrong("receipt_without_effect", what, "there is no effect %q", effectID)
		case e.ReceiptID != receiptID:
			c.wrong("second_receipt", what, "effect %q has the receipt %q", effectID, e.ReceiptID)
		}
	})
}

func (c *ownerCheck) parkedEffect(r *schema.ParkedRow) {
	what := fmt.Sprintf(", parked effect %q", r.Effect)
	c.referToEffect(r.Effect, func(e *schema.EffectRow) {
		if e == nil {
			c.wrong("parked_without_effect", what, "there is no such effect")
		}
	})
}

// routing checks that relays find the first queued effect, unless a parked message holds it up.
func (c *ownerCheck) routing() {
	first := c.firstQueued
	what := fmt.Sprintf(", effect %q", first.ID)
	switch {
	case c.HeldAt != 0 && !c.hasHolder:
		c.wrong("held_without_parked", "", "its messages wait for a parked one at position %d, and there is none", c.HeldAt)
	case first.ID == "" || c.IsHeld(first.Effect): // a claim takes it out of the index, if it is there
	case c.DueKind == "" || c.Lease.At.IsZero():
		c.wrong("effect_without_lease", what, "no relay will publish it")
	case c.Kind() != first.Kind:
		c.wrong("lease_kind", what, "it is of kind %q, and relays for kind %q look for it", first.Kind, c.Kind())
	}
}

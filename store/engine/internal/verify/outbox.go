package verify

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	effectReceipt = table.With(schema.EffectByID, table.Show("owner_key effect_id receipt_id"))
	queuedAfter   = table.NewQuery(schema.OutboxTable, "owner_key phase", "accepted_at effect_id", table.Show("owner_key phase accepted_at effect_id kind"))
	markByKey     = table.NewQuery(schema.MarkTable, "kind at owner_key effect_id", "")
	parkedByID    = table.NewQuery(schema.ParkedTable, "owner_key effect_id", "", table.Show("owner_key effect_id resolved_at"))
	ownerByKey    = table.NewQuery(schema.OwnerTable, "owner_key", "")
	leaseByOwner  = table.NewQuery(schema.RelayLeaseTable, "owner_key", "")
)

func (c *ownerCheck) effect(r *schema.EffectRow) {
	what := fmt.Sprintf(", effect %q", r.ID)
	c.position("effect_position", what, r.AcceptedAt)
	c.version(what, r.Payload)
	c.effects++
	if !r.Origin.IsKnown && r.Origin != (relay.Origin{}) {
		c.wrong("effect_origin", what, "it has a cause or a tenant, but counts as a message of an earlier release")
	}
	if r.ReceiptID != "" {
		c.receiptOfEffect(what, r.ReceiptID, r.AcceptedAt)
	}
	switch {
	case r.ReceiptID != "" && r.Phase != 0, r.ReceiptID == "" && (r.Phase < schema.EffectQueued || r.Phase > schema.EffectParked):
		c.wrong("effect_phase", what, "phase %d does not fit the receipt %q", r.Phase, r.ReceiptID)
	case r.Phase == schema.EffectDelayed:
		refer(c.verifier, markByKey, schema.MarkRow{Kind: r.Kind, At: r.NotBefore.UnixMicro(), Owner: c.key, Effect: r.ID}, func(mark *schema.MarkRow) {
			if mark == nil {
				c.wrong("timer_without_mark", what, "no relay will publish it")
			}
		})
	case r.Phase == schema.EffectParked:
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

// marks verifies that each timer which relays wait for exists. Other marks can be left over.
func (v *verifier) marks(ctx context.Context) error {
	return each(ctx, v, schema.MarkTable, func(m schema.MarkRow) {
		v.looked()
		if m.Effect == "" || v.erasing[m.Owner] {
			return
		}
		refer(v, effectReceipt, schema.EffectRow{Owner: m.Owner, Effect: durable.Effect{ID: m.Effect}}, func(e *schema.EffectRow) {
			if e != nil {
				return
			}
			refer(v, ownerByKey, schema.OwnerRow{Key: m.Owner}, func(o *schema.OwnerRow) {
				if o != nil && o.Closed != schema.OwnerErased {
					v.wrong(0, "timer_missing", fmt.Sprintf("owner %q, effect %q", o.ID, m.Effect), "relays wait for this timer, which does not exist: it was lost, unless it was cancelled and release 1c69713 has pruned it")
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

// routing checks that relays find the queued effects, through the owner's lease or through a mark. Marks have no index by owner, so
// it looks where the commit has put the mark. The few owners for which that fails share a scan of all marks.
func (c *ownerCheck) routing() {
	first := c.firstQueued
	if first.ID == "" || !c.lease.At.IsZero() && !isForOtherKind(c.lease, first) {
		return
	}
	refer(c.verifier, markByKey, ownerrows.MarkOf(first), func(mark *schema.MarkRow) {
		if mark != nil {
			return
		}
		refer(c.verifier, markByKey, ownerrows.FormerMarkOf(first), func(mark *schema.MarkRow) {
			if mark == nil {
				c.unmarked[c.key] = c.ID
			}
		})
	})
}

func isForOtherKind(lease schema.RelayLeaseRow, first schema.EffectRow) bool {
	return lease.Relay == "" && lease.Kind != first.Kind
}

// findMarks completes the check of [ownerCheck.routing].
func (v *verifier) findMarks(ctx context.Context) error {
	if len(v.unmarked) == 0 {
		return nil
	}
	defer clear(v.unmarked)
	err := table.Each(ctx, v.db, schema.MarkTable, func(m schema.MarkRow) {
		if m.Effect == "" {
			delete(v.unmarked, m.Owner)
		}
	})
	if err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(v.unmarked)) {
		c := &ownerCheck{verifier: v, key: key, OwnerRow: schema.OwnerRow{ID: v.unmarked[key]}}
		if err := c.leaseWithoutMark(ctx); err != nil {
			return err
		}
	}
	return nil
}

// leaseWithoutMark reads the lease again, because a relay may have turned the mark into a lease meanwhile.
func (c *ownerCheck) leaseWithoutMark(ctx context.Context) error {
	leases := table.Find(leaseByOwner, schema.RelayLeaseRow{Owner: c.key})
	if err := c.db.Read(ctx, &leases.Read); err != nil {
		return err
	}
	for lease := range leases.Each {
		c.lease = lease
	}
	isFirst := true
	return table.EachPage(ctx, c.db, queuedAfter, schema.EffectRow{Owner: c.key, Phase: schema.EffectQueued}, func(page *table.Read[schema.EffectRow]) error {
		for e := range page.Each {
			what := fmt.Sprintf(", effect %q", e.ID)
			if c.lease.At.IsZero() {
				c.wrong("effect_without_lease", what, "no relay will publish it")
			}
			if isFirst && isForOtherKind(c.lease, e) {
				c.wrong("lease_kind", what, "it is of kind %q, and relays for kind %q look for it", e.Kind, c.lease.Kind)
			}
			isFirst = false
		}
		return nil
	})
}

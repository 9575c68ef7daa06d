package verify

import (
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/engine/internal/events"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// owners verifies the owners and everything that belongs to them.
func (v *verifier) owners(ctx context.Context, first, last int64) error {
	history, snapshots, inbox := table.NewScan(schema.HistoryTable, first), table.NewScan(schema.SnapshotTable, first), table.NewScan(schema.InboxTable, first)
	outbox, receipts, latest := table.NewScan(schema.OutboxTable, first), table.NewScan(schema.ReceiptTable, first), table.NewScan(schema.LatestTable, first)
	leases, parked, closings := table.NewScan(schema.RelayLeaseTable, first), table.NewScan(schema.ParkedTable, first), table.NewScan(schema.ClosingTable, first)
	return parents(ctx, v, schema.OwnerTable, first, last, func(key int64, o *schema.OwnerRow) error {
		c := &ownerCheck{verifier: v, OwnerRow: *o, key: key, effects: map[string]schema.EffectRow{}, parked: map[string]bool{}}
		c.head()
		for _, err := range []error{
			together(ctx, v, history, key, c.record), together(ctx, v, snapshots, key, c.snapshot), together(ctx, v, inbox, key, c.inbox),
			together(ctx, v, outbox, key, c.effect), together(ctx, v, receipts, key, c.receipt), together(ctx, v, latest, key, c.latest),
			together(ctx, v, leases, key, func(t *schema.RelayLeaseRow) { c.lease = *t }), together(ctx, v, parked, key, c.parkedEffect),
			together(ctx, v, closings, key, func(r *schema.ClosingRow) { c.closing = r.Closing }),
		} {
			if err != nil {
				return err
			}
		}
		if !v.rest {
			c.end()
		}
		return nil
	})
}

// An ownerCheck is what is known of an owner so far.
type ownerCheck struct {
	*verifier
	schema.OwnerRow
	key        int64
	through    uint64 // the last position of its history
	snapshots  int
	effects    map[string]schema.EffectRow // without their payloads
	received   int                         // effects that have a receipt
	receipts   int
	lease      schema.RelayLeaseRow
	parked     map[string]bool // effects that an operator must decide about
	closing    durable.Closing
	isSnapshot bool
}

func (c *ownerCheck) wrong(rule, what, format string, args ...any) {
	c.verifier.wrong(c.key, rule, fmt.Sprintf("owner %q%s", c.ID, what), format, args...)
}

func (c *ownerCheck) head() {
	if c.rest {
		return
	}
	head, err := c.Head()
	if c.isSnapshot = head.Mode == durable.Snapshot; err != nil {
		c.wrong("owner_mode", "", "%v", err)
	}
	if c.Position > countersign.MaxInteger || c.Fence > countersign.MaxInteger {
		c.wrong("owner_integer", "", "position %d and fence %d are not both below 2^63", c.Position, c.Fence)
	}
	isListed := c.Number > 0 && uint64(c.Number) <= c.tails[events.Feed]
	if c.Listed > c.Position || c.Moved == 0 && (c.Listed != c.Position || c.Position > 0 && !isListed) {
		c.wrong("owner_in_feed", "", "the feed has position %d, and the owner is at %d", c.Listed, c.Position)
	}
}

func (c *ownerCheck) version(what string, p durable.Payload) {
	if err := p.Check("payload"); err != nil {
		c.wrong("payload", what, "%v", err)
	}
}

// position checks the position that a record points to.
func (c *ownerCheck) position(rule, what string, at uint64) {
	if at == 0 || at > c.Position {
		c.wrong(rule, what, "it points to position %d, which the owner has not reached", at)
	}
}

func (c *ownerCheck) record(r *schema.RecordRow) {
	what := fmt.Sprint(", history at position ", r.Position)
	switch {
	case c.isSnapshot:
		c.wrong("history_of_snapshot_owner", what, "an owner in Snapshot mode has no history")
	case r.Position > c.Position:
		c.wrong("history_past_owner", what, "the owner is at position %d", c.Position)
	case r.Position != c.through+1:
		c.wrong("history_gap", what, "it follows position %d", c.through)
	}
	c.through = r.Position
	c.version(what, r.Payload)
}

func (c *ownerCheck) snapshot(r *schema.RecordRow) {
	c.snapshots++
	switch {
	case !c.isSnapshot:
		c.wrong("snapshot_of_history_owner", ", snapshot", "an owner with a history has no snapshot")
	case r.Position != c.Position:
		c.wrong("snapshot_position", ", snapshot", "it is of position %d, which is not that of the owner", r.Position)
	}
	c.version(", snapshot", r.Payload)
}

func (c *ownerCheck) inbox(r *schema.InboxRow) {
	c.position("inbox_position", fmt.Sprintf(", inbox record %q", r.ID), r.CommittedThrough)
}

func (c *ownerCheck) effect(r *schema.EffectRow) {
	what := fmt.Sprintf(", effect %q", r.ID)
	c.position("effect_position", what, r.AcceptedAt)
	c.version(what, r.Payload)
	r.Payload.Bytes = nil
	if c.effects[r.ID] = *r; r.ReceiptID != "" {
		c.received++
	}
	switch {
	case r.ReceiptID != "" && r.Phase != 0, r.ReceiptID == "" && (r.Phase < schema.EffectQueued || r.Phase > schema.EffectParked):
		c.wrong("effect_phase", what, "phase %d does not fit the receipt %q", r.Phase, r.ReceiptID)
	case r.Phase == schema.EffectDelayed && c.marks[schema.EffectKey{Owner: c.key, ID: r.ID}] != r.NotBefore.UnixMicro():
		c.wrong("timer_without_mark", what, "no relay will publish it")
	}
}

func (c *ownerCheck) receipt(r *schema.ReceiptRow) {
	what := fmt.Sprintf(", receipt %q", r.ID)
	c.receipts++
	c.position("receipt_position", what, r.RecordedAt)
	c.version(what, r.Payload)
	e, known := c.effects[r.EffectID]
	switch {
	case r.Outcome != durable.Applied && r.Outcome != durable.Rejected:
		c.wrong("receipt_outcome", what, "%q is neither applied nor rejected", r.Outcome)
	case r.Fence > c.Fence:
		c.wrong("receipt_fence", what, "it has fence %d, and the owner has %d", r.Fence, c.Fence)
	case !known:
		c.wrong("receipt_without_effect", what, "there is no effect %q", r.EffectID)
	case e.ReceiptID != r.ID:
		c.wrong("second_receipt", what, "effect %q has the receipt %q", r.EffectID, e.ReceiptID)
	}
}

func (c *ownerCheck) latest(r *schema.LatestRow) {
	what := fmt.Sprintf(", latest value %q", r.Name)
	c.position("latest_position", what, r.Position)
	c.version(what, r.Payload)
}

func (c *ownerCheck) parkedEffect(r *schema.ParkedRow) {
	e, known := c.effects[r.Effect]
	if !known {
		c.wrong("parked_without_effect", fmt.Sprintf(", parked effect %q", r.Effect), "there is no such effect")
	}
	if r.ResolvedAt.IsZero() && e.Phase == schema.EffectParked {
		c.parked[r.Effect] = true
	}
}

// end checks what must be there, when everything was seen.
func (c *ownerCheck) end() {
	if (c.Closed != 0) != (c.closing.Operator != "") || (c.Closed == schema.OwnerErased) != (c.closing.ErasedBy != "") {
		c.wrong("owner_closing", "", "its state is %d, and it was closed by %q and erased by %q", c.Closed, c.closing.Operator, c.closing.ErasedBy)
	}
	if c.Closed == schema.OwnerErased {
		if c.through > 0 || c.snapshots+c.receipts+len(c.effects) > 0 {
			c.wrong("erased_owner", "", "it was erased, and still has records")
		}
		return
	}
	switch {
	case !c.isSnapshot && c.through < c.Position:
		c.wrong("history_incomplete", "", "the history ends at position %d, and the owner is at %d", c.through, c.Position)
	case c.isSnapshot && c.snapshots == 0 && c.Position > 0:
		c.wrong("snapshot_missing", "", "the owner is at position %d", c.Position)
	}
	if c.received > c.receipts {
		c.wrong("receipt_missing", "", "%d effects have receipts, and there are only %d", c.received, c.receipts)
	}
	_, marked := c.marks[schema.EffectKey{Owner: c.key, ID: ""}]
	first := schema.EffectRow{}
	for id, e := range c.effects {
		if e.Phase == schema.EffectQueued && (first.ID == "" || durable.ComparePending(e.Effect, first.Effect) < 0) {
			first = e
		}
		if e.Phase == schema.EffectParked && !c.parked[id] {
			c.wrong("parked_without_reason", fmt.Sprintf(", effect %q", id), "no operator can find it")
		}
		if e.Phase == schema.EffectQueued && c.lease.At.IsZero() && !marked {
			c.wrong("effect_without_lease", fmt.Sprintf(", effect %q", id), "no relay will publish it")
		}
	}
	if first.ID != "" && !marked && c.lease.Relay == "" && c.lease.Kind != first.Kind {
		c.wrong("lease_kind", fmt.Sprintf(", effect %q", first.ID), "it is of kind %q, and relays for kind %q look for it", first.Kind, c.lease.Kind)
	}
}

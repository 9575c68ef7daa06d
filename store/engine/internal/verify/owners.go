package verify

import (
	"context"
	"fmt"
	"time"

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
	parked, closings := table.NewScan(schema.ParkedTable, first), table.NewScan(schema.ClosingTable, first)
	return parents(ctx, v, schema.OwnerTable, first, last, func(key int64, o *schema.OwnerRow) error {
		c := &ownerCheck{verifier: v, OwnerRow: *o, key: key}
		c.head()
		v.pruneMark(key, fmt.Sprintf("owner %q", o.ID), o.PrunedThrough)
		for _, err := range []error{
			together(ctx, v, history, key, c.record), together(ctx, v, snapshots, key, c.snapshot), together(ctx, v, inbox, key, c.inbox),
			together(ctx, v, outbox, key, c.effect), together(ctx, v, receipts, key, c.receipt), together(ctx, v, latest, key, c.latest),
			together(ctx, v, parked, key, c.parkedEffect),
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
	effects    int
	others     int // inbox records and latest values
	receipts   int
	hasHolder  bool // a parked message has the position HeldAt
	closing    durable.Closing
	isSnapshot bool

	commits     commits
	firstQueued schema.EffectRow // without its payload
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
		c.wrong("owner_integer", "", "position %d and fence %d are not both below 2^63", moving(c.Position), moving(c.Fence))
	}
	if c.Moved < 0 || c.Moved > schema.FormerlyReserved || c.Closed < 0 || c.Closed > schema.OwnerErased {
		c.wrong("owner_state", "", "moved is %d, and closed is %d", c.Moved, c.Closed)
	}
	if c.Listed > c.Position || c.Moved == 0 && !c.IsReserved() && (c.Listed != c.Position || c.Position > 0 && c.Number <= 0) {
		c.wrong("owner_in_feed", "", "the feed has position %d, and the owner is at %d", moving(c.Listed), moving(c.Position))
	}
	if c.Number <= 0 {
		return
	}
	number := uint64(c.Number) - 1
	c.referToTail(events.Feed, func(tail uint64) {
		if number >= tail {
			c.wrong("owner_in_feed", "", "it has number %d in the feed, whose next number is %d", number, moving(tail))
		}
	})
	c.projected(number)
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
		c.wrong("history_past_owner", what, "the owner is at position %d", moving(c.Position))
	case r.Position != c.through+1:
		c.wrong("history_gap", what, "it follows position %d", c.through)
	}
	c.through = r.Position
	c.noteCommit(r)
	c.version(what, r.Payload)
}

func (c *ownerCheck) snapshot(r *schema.RecordRow) {
	c.snapshots++
	switch {
	case !c.isSnapshot:
		c.wrong("snapshot_of_history_owner", ", snapshot", "an owner with a history has no snapshot")
	case r.Position != c.Position && !c.IsReserved(): // formats 1 to 7 have given those a snapshot, which stays as it was
		c.wrong("snapshot_position", ", snapshot", "it is of position %d, which is not that of the owner", r.Position)
	}
	c.noteCommit(r)
	c.version(", snapshot", r.Payload)
}

func (c *ownerCheck) inbox(r *schema.InboxRow) {
	c.others++
	c.noteMessage(r)
	c.position("inbox_position", fmt.Sprintf(", inbox record %q", r.ID), r.CommittedThrough)
	if v, isBound := r.Version(); isBound {
		c.version(fmt.Sprintf(", inbox record %q", r.ID), durable.Payload{SchemaVersion: v.Schema, CodecVersion: v.Codec})
	}
}

func (c *ownerCheck) latest(r *schema.LatestRow) {
	c.others++
	what := fmt.Sprintf(", latest value %q", r.Name)
	c.position("latest_position", what, r.Position)
	c.version(what, r.Payload)
}

// end checks what must be there, when everything was seen.
func (c *ownerCheck) end() {
	if (c.Closed != 0) != (c.closing.Operator != "") || (c.Closed == schema.OwnerErased) != (c.closing.ErasedBy != "") {
		c.wrong("owner_closing", "", "its state is %d, and it was closed by %q and erased by %q", c.Closed, c.closing.Operator, c.closing.ErasedBy)
	}
	if c.Closed == schema.OwnerErased {
		if c.through > 0 || c.snapshots+c.receipts+c.effects+c.others > 0 {
			c.wrong("erased_owner", "", "it was erased, and still has records")
		}
		return
	}
	switch {
	case !c.isSnapshot && c.through < c.Position:
		c.wrong("history_incomplete", "", "the history ends at position %d, and the owner is at %d", c.through, moving(c.Position))
	case c.isSnapshot && c.snapshots == 0 && c.Position > 0 && !c.IsReserved():
		c.wrong("snapshot_missing", "", "the owner is at position %d", c.Position)
	}
	c.messages()
	c.routing()
}

// commits compares an owner's commits with its inbox: each commit has a record, unless retention may have deleted it. A commit of
// several events shows only by their common time, so the count can be too low, and never too high.
type commits struct {
	lastAt   time.Time // of the last record of the history or the snapshot
	count    uint64    // of those after the owner's PrunedThrough
	messages uint64    // the inbox records of the same time
	hasLast  bool      // one of them is that of the owner's position
}

// prunedUntil returns the time up to which commits can lack their records. An operator may have lowered the owner's own mark.
func (c *ownerCheck) prunedUntil() time.Time {
	if !c.PrunedThrough.IsZero() && c.loweredFrom.After(c.PrunedThrough) {
		return c.loweredFrom
	}
	return c.PrunedThrough
}

func (c *ownerCheck) noteCommit(r *schema.RecordRow) {
	if r.Position > c.Position {
		return
	}
	if !r.CommittedAt.Equal(c.commits.lastAt) && r.CommittedAt.After(c.prunedUntil()) {
		c.commits.count++
	}
	c.commits.lastAt = r.CommittedAt
}

func (c *ownerCheck) noteMessage(r *schema.InboxRow) {
	if r.CommittedThrough <= c.Position && r.CommittedAt.After(c.prunedUntil()) {
		c.commits.messages++
	}
	c.commits.hasLast = c.commits.hasLast || r.CommittedThrough == c.Position
}

// messages checks that no inbox record is missing.
func (c *ownerCheck) messages() {
	if c.IsReserved() {
		return
	}
	if c.isSnapshot && c.PrunedThrough.IsZero() {
		c.commits.count = c.Position
	}
	lacksLast := !c.commits.hasLast && c.commits.lastAt.After(c.prunedUntil()) && c.commits.count > 0
	if c.commits.messages < c.commits.count || lacksLast {
		// With the horizon in the text, pruning at the same time does not give the same suspect twice.
		horizon := "none were pruned"
		if !c.PrunedThrough.IsZero() {
			horizon = "only those until " + c.prunedUntil().Format(time.RFC3339Nano) + " were pruned"
		}
		c.wrong("inbox_missing", "", "some commits have no inbox record, and %s: their messages would be handled again", horizon)
	}
}

package verify

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	ackrules "github.com/countersign/countersign/ack/rules"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/erasure"
	"github.com/countersign/countersign/store/engine/internal/events"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/seal"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/transfer"
)

// A violation is a record that breaks a rule. Package engine converts it to its type of the same name.
type violation struct {
	Rule   string
	Record string
	Detail string
}

// Run returns the violations that are still there at a second look. progress can be nil.
func Run(ctx context.Context, db driver.Driver, progress func(records int64)) ([]violation, error) {
	v := &verifier{db: db, progress: progress}
	if progress == nil {
		v.progress = func(int64) {}
	}
	switch err := transfer.CheckImport(ctx, v.db); {
	case errors.Is(err, transfer.ErrImportUnfinished): // any record can be missing, so other violations would say nothing
		return []violation{{"import_unfinished", "store", transfer.ErrImportUnfinished.Reason}}, nil
	case err != nil:
		return nil, err
	}
	var all []violation
	for _, part := range []func(ctx context.Context, first, last int64) error{v.owners, v.sequences, v.queues, v.observers, v.others} {
		if err := v.prepare(ctx); err != nil {
			return nil, err
		}
		v.found = nil
		if err := part(ctx, math.MinInt64, math.MaxInt64); err != nil {
			return nil, err
		}
		lasting, err := v.again(ctx, part)
		if err != nil {
			return nil, err
		}
		all = append(all, lasting...)
	}
	erasures, err := erasure.Unfinished(ctx, v.db)
	if err != nil {
		return nil, err
	}
	for _, e := range erasures {
		all = append(all, violation{"erasure_unfinished", e.String(), "some of its records are still stored: if nobody works on it, repeat it or run countersign prune"})
	}
	v.progress(v.records)
	return all, nil
}

// A verifier looks at tables side by side, in the order of their keys.
type verifier struct {
	db       driver.Driver
	progress func(int64)
	records  int64
	found    []suspect
	rest     bool // no parent has the rows that are looked at

	marks map[schema.EffectKey]int64   // the times of owners, and of effects with a time
	tails map[eventlog.Sequence]uint64 // the next numbers
	types map[string]bool              // event types and triggers that are registered

	// The rows of unfinished erasures are incomplete, and are not checked.
	erasing  map[int64]bool // by the key of their parent
	dropping map[countersign.Namespace]bool
}

// A suspect is a violation, if it is still there when its part of the store is looked at again.
type suspect struct {
	key int64 // of the owner, sequence, queue or observer
	violation
}

func (v *verifier) wrong(key int64, rule, record, format string, args ...any) {
	if v.erasing[key] {
		return
	}
	s := suspect{key, violation{rule, record, fmt.Sprintf(format, args...)}}
	if n := len(v.found); n == 0 || v.found[n-1] != s { // many rows of the same parent are one
		v.found = append(v.found, s)
	}
}

func (v *verifier) looked() {
	if v.records++; v.records%10_000 == 0 {
		v.progress(v.records)
	}
}

// again returns the violations that are found each time.
func (v *verifier) again(ctx context.Context, part func(ctx context.Context, first, last int64) error) (lasting []violation, err error) {
	const times = 3
	for found := v.found; len(found) > 0; {
		key := found[0].key
		var same []suspect
		n := 0
		for n < len(found) && found[n].key == key {
			n++
		}
		same, found = found[:n], found[n:]
		for range times {
			if err := v.prepare(ctx); err != nil {
				return nil, err
			}
			v.found = nil
			if err := part(ctx, key, key); err != nil {
				return nil, err
			}
			same = slices.DeleteFunc(slices.Clone(same), func(s suspect) bool {
				return !slices.ContainsFunc(v.found, func(o suspect) bool { return o == s })
			})
			if len(same) == 0 {
				break
			}
		}
		for _, s := range same {
			lasting = append(lasting, s.violation)
		}
	}
	return lasting, nil
}

// prepare reads what is small, and what the checks of other records need.
func (v *verifier) prepare(ctx context.Context) error {
	v.marks, v.tails, v.types = map[schema.EffectKey]int64{}, map[eventlog.Sequence]uint64{}, map[string]bool{}
	v.erasing = map[int64]bool{}
	v.dropping = map[countersign.Namespace]bool{}
	err := erasure.Each(ctx, v.db, func(_ string, e *erasure.Erasure) {
		v.dropping[e.DroppedNamespace()] = true
		for _, p := range e.Parents {
			v.erasing[p.Key] = true
		}
	})
	if err != nil {
		return err
	}
	if err := table.Each(ctx, v.db, schema.MarkTable, func(m schema.MarkRow) { v.marks[schema.EffectKey{Owner: m.Owner, ID: m.Effect}] = m.At }); err != nil {
		return err
	}
	if err := table.Each(ctx, v.db, schema.SequenceTable, func(s schema.SequenceRow) { v.tails[s.Sequence] = s.Next }); err != nil {
		return err
	}
	if err := table.Each(ctx, v.db, schema.TriggerTable, func(t schema.TriggerRow) { v.types["trigger/"+t.EventStore+"\x00"+t.ID] = true }); err != nil {
		return err
	}
	return table.Each(ctx, v.db, schema.DefinitionTable, func(d schema.DefinitionRow) {
		v.types[fmt.Sprintf("type/%s\x00%s\x00%d", d.EventStore, d.Name, d.Generation)] = d.Kind == eventlog.EventTypeDefinition
	})
}

// together calls f for the rows of a table that begin with the key. Those with a lower key belong to nothing.
func together[R any](ctx context.Context, v *verifier, s *table.Scan[R], key int64, f func(row *R)) error {
	for {
		row, err := s.Next(ctx, v.db)
		if row == nil || err != nil {
			return err
		}
		own := s.Table.FirstKey(row)
		if own > key {
			return nil
		}
		if v.looked(); own < key || v.rest {
			v.wrong(own, "row_without_parent", fmt.Sprintf("%s %d", s.Table.Name, own), "nothing has this key")
		} else {
			f(row)
		}
		s.Take()
	}
}

// parents calls f for the rows of a table with keys from first to last, and then once for what belongs to none of them.
func parents[R any](ctx context.Context, v *verifier, t *table.Table[R], first, last int64, f func(key int64, row *R) error) error {
	for s := table.NewScan(t, first); ; s.Take() {
		row, err := s.Next(ctx, v.db)
		if err != nil {
			return err
		}
		if row == nil || t.FirstKey(row) > last {
			break
		}
		key := t.FirstKey(row)
		v.looked()
		if err := f(key, row); err != nil || key == last {
			return err
		}
	}
	v.rest = true
	defer func() { v.rest = false }()
	return f(last, new(R))
}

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
	head, err := c.OwnerRow.Head()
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

// sequences verifies the event log.
func (v *verifier) sequences(ctx context.Context, first, last int64) error {
	eventRows, tags, claims := table.NewScan(schema.EventTable, first), table.NewScan(schema.TagTable, first), table.NewScan(schema.ClaimTable, first)
	return parents(ctx, v, schema.SequenceTable, first, last, func(key int64, s *schema.SequenceRow) error {
		name := fmt.Sprintf("sequence %q of namespace %q in event store %q", s.Name, s.Namespace.Name, s.Namespace.EventStore)
		next, tagged := uint64(0), 0
		err := together(ctx, v, eventRows, key, func(e *schema.EventRow) {
			what := fmt.Sprintf("%s, event %d", name, e.Number)
			switch {
			case e.Number >= s.Next:
				v.wrong(key, "event_past_end", what, "the next number is %d", s.Next)
			case e.Number != next:
				v.wrong(key, "event_gap", what, "number %d was expected", next)
			}
			if next = e.Number + 1; e.Number < s.Next { // others may be appending more
				tagged += len(e.Tags)
			}
			if !seal.IsSealed(e.Content) && !json.Valid(e.Content) {
				v.wrong(key, "event_content", what, "the content is not JSON")
			}
			if !v.types[fmt.Sprintf("type/%s\x00%s\x00%d", s.Namespace.EventStore, e.Type, e.Generation)] {
				v.wrong(key, "event_type", what, "generation %d of type %q is not registered", e.Generation, e.Type)
			}
		})
		if err == nil {
			err = together(ctx, v, tags, key, func(t *schema.TagRow) {
				if t.Number < s.Next {
					tagged--
				} else {
					v.wrong(key, "tag_past_end", fmt.Sprintf("%s, tag of event %d", name, t.Number), "the next number is %d", s.Next)
				}
			})
		}
		if err == nil {
			err = together(ctx, v, claims, key, func(c *schema.ClaimRow) {
				if c.Number >= s.Next {
					v.wrong(key, "claim_past_end", fmt.Sprintf("%s, unique value of event %d", name, c.Number), "the next number is %d", s.Next)
				}
			})
		}
		if err != nil || v.rest {
			return err
		}
		if next < s.Next && s.Sequence != events.Feed {
			v.wrong(key, "events_missing", name, "it ends with number %d, and the next one is %d", next, s.Next)
		}
		if tagged != 0 {
			v.wrong(key, "event_tags", name, "the index of tags has %d entries too few", tagged)
		}
		if s.Through > s.Next {
			v.wrong(key, "index_past_end", name, "the index of unique values is complete up to %d, and the next number is %d", s.Through, s.Next)
		}
		return nil
	})
}

// queues verifies the work queue.
func (v *verifier) queues(ctx context.Context, first, last int64) error {
	lanes, occurrences, ids, schedules := table.NewScan(schema.QueueTriggerTable, first), table.NewScan(schema.OccurrenceTable, first), table.NewScan(schema.IDTable, first), table.NewScan(schema.ScheduleTable, first)
	return parents(ctx, v, schema.QueueTable, first, last, func(key int64, q *schema.QueueRow) error {
		leases := map[string]int{}
		known := map[string]int{}
		recorded := 0
		err := together(ctx, v, lanes, key, func(l *schema.QueueTriggerRow) { known[l.Trigger] = l.Leases })
		if err == nil {
			err = together(ctx, v, occurrences, key, func(o *schema.OccurrenceRow) {
				if recorded++; o.Phase == schema.Leased {
					leases[o.Trigger]++
				}
				v.occurrence(key, q.Scope, o, known)
			})
		}
		var some []schema.IDRow
		if err == nil {
			err = together(ctx, v, ids, key, func(r *schema.IDRow) { recorded, some = recorded-1, append(some, *r) })
		}
		for page := range slices.Chunk(some, table.PageRows) {
			if err == nil {
				err = v.ids(ctx, q.Scope, page)
			}
		}
		if recorded != 0 {
			v.wrong(key, "occurrence_ids", fmt.Sprintf("queue %+v", q.Scope), "%d ids are missing", recorded)
		}
		if err == nil {
			err = together(ctx, v, schedules, key, func(s *schema.ScheduleRow) {
				if !v.types["trigger/"+q.EventStore+"\x00"+s.Trigger] {
					v.wrong(key, "schedule_trigger", fmt.Sprintf("schedule %q of %+v", s.ID, q.Scope), "trigger %q is not registered", s.Trigger)
				}
			})
		}
		for trigger, n := range leases {
			if n > known[trigger] {
				v.wrong(key, "queue_leases", fmt.Sprintf("trigger %q of %+v", trigger, q.Scope), "it has %d leases, and counts %d", n, known[trigger])
			}
		}
		return err
	})
}

// ids verifies that the ids of occurrences lead to them.
func (v *verifier) ids(ctx context.Context, scope countersign.Scope, some []schema.IDRow) error {
	read := schema.OccurrenceNames.Find()
	want := map[uint64]schema.IDRow{}
	for _, r := range some {
		want[r.Number] = r
		read.Add(schema.OccurrenceRowAt(r.Queue, r.Number))
	}
	if err := v.db.Read(ctx, &read.Read); err != nil {
		return err
	}
	for o := range read.Each {
		if schema.IDOf(o.ToItem(scope).ID) != want[o.Number].ID {
			v.wrong(o.Queue, "occurrence_id", fmt.Sprintf("occurrence %q of trigger %q", o.IdempotencyID, o.Trigger), "its id is not that of its names")
		}
	}
	return nil
}

func (v *verifier) occurrence(key int64, scope countersign.Scope, o *schema.OccurrenceRow, lanes map[string]int) {
	what := fmt.Sprintf("occurrence %q of trigger %q", o.IdempotencyID, o.Trigger)
	ended := o.Phase >= schema.Completed
	if _, ok := lanes[o.Trigger]; !ok {
		v.wrong(key, "occurrence_without_trigger", what, "no worker finds it, because the queue does not know its trigger")
	}
	switch {
	case o.Phase < schema.Ready || o.Phase > schema.Cancelled && o.Phase != schema.Completed+schema.Pruned && o.Phase != schema.Cancelled+schema.Pruned:
		v.wrong(key, "occurrence_phase", what, "phase %d is unknown", o.Phase)
	case uint64(max(o.Attempt, 0)) > o.Epoch: //nolint:gosec // it is not negative
		v.wrong(key, "occurrence_attempt", what, "attempt %d came with epoch %d", o.Attempt, o.Epoch)
	case ended == o.EndedAt.IsZero():
		v.wrong(key, "occurrence_end", what, "phase %d does not fit the time of its end", o.Phase)
	case o.Phase == schema.Leased && o.Worker == "":
		v.wrong(key, "occurrence_worker", what, "it is leased to nobody")
	case !v.types["trigger/"+scope.EventStore+"\x00"+o.Trigger]:
		v.wrong(key, "occurrence_trigger", what, "the trigger is not registered")
	}
}

// observers verifies the observers of sequences.
func (v *verifier) observers(ctx context.Context, first, last int64) error {
	partitions, skips := table.NewScan(schema.PartitionTable, first), table.NewScan(schema.SkipTable, first)
	return parents(ctx, v, schema.ObserverTable, first, last, func(key int64, o *schema.ObserverRow) error {
		name := fmt.Sprintf("observer %q of %+v", o.State.Key.Name, o.State.Key.Sequence)
		if tail := v.tails[o.State.Key.Sequence]; o.State.Next > tail {
			v.wrong(key, "observer_past_end", name, "its cursor is at %d, and the next number is %d", o.State.Next, tail)
		}
		err := together(ctx, v, partitions, key, func(p *schema.PartitionRow) {
			if p.From > o.State.Next && p.From > v.tails[o.State.Key.Sequence] {
				v.wrong(key, "partition_past_end", fmt.Sprintf("%s, partition %q", name, p.Source), "it begins at %d", p.From)
			}
		})
		if err == nil {
			err = together(ctx, v, skips, key, func(*schema.PartitionRow) {})
		}
		return err
	})
}

// others verifies the tables that stand alone. Their violations have the key 0.
func (v *verifier) others(ctx context.Context, _, _ int64) error {
	if err := table.Each(ctx, v.db, schema.EffectReceiptTable, func(r receipt.Receipt) {
		v.looked()
		next := v.tails[eventlog.Sequence{Namespace: r.Key.Namespace, Name: r.Sequence}]
		if r.Outcome == receipt.Appended && (r.First > r.Last || r.Last >= next) && !v.dropping[r.Key.Namespace] {
			v.wrong(0, "effect_receipt_events", fmt.Sprintf("receipt of effect %q of occurrence %q", r.Key.Effect, r.Key.Occurrence), "it names the events %d to %d, and the next number is %d", r.First, r.Last, next)
		}
	}); err != nil {
		return err
	}
	var saved []schema.CheckpointRow
	if err := table.Each(ctx, v.db, schema.CheckpointTable, func(c schema.CheckpointRow) { saved = append(saved, c) }); err != nil {
		return err
	}
	for some := range slices.Chunk(saved, table.PageRows) {
		if err := v.checkpoints(ctx, some); err != nil {
			return err
		}
	}
	if err := table.Each(ctx, v.db, schema.EvidenceTable, v.evidence); err != nil {
		return err
	}
	if err := table.Each(ctx, v.db, schema.PropertyTable, v.watermark); err != nil {
		return err
	}
	return v.definitions(ctx)
}

// evidence verifies the record of a message.
func (v *verifier) evidence(row schema.EvidenceRow) {
	v.looked()
	what := fmt.Sprintf("evidence about message %q", row.Key)
	r, err := row.Decode(time.Time{})
	if err != nil {
		v.wrong(0, "evidence_record", what, "%v", err)
		return
	}
	if again, err := schema.NewEvidenceRow(r); err != nil || again.Listed != row.Listed || again.ExpiresAt.UnixMicro() != row.ExpiresAt.UnixMicro() {
		v.wrong(0, "evidence_index", what, "it can't be found as one in state %s that expires at %v", r.State, r.ExpiresAt)
	}
	if missing := ackrules.MissingField(r); missing != "" {
		v.wrong(0, "evidence_missing", what, "its state is %s, without %s", r.State, missing)
	}
}

func (v *verifier) checkpoints(ctx context.Context, some []schema.CheckpointRow) error {
	owners := schema.OwnerByID.Find()
	for _, c := range some {
		owners.Add(schema.OwnerRow{ID: c.Owner})
	}
	if err := v.db.Read(ctx, &owners.Read); err != nil {
		return err
	}
	positions := map[string]uint64{}
	for o := range owners.Each {
		positions[o.ID] = o.Position
	}
	for _, c := range some {
		v.looked()
		what := fmt.Sprintf("checkpoint of projection %q for owner %q", c.Projection, c.Owner)
		if at, known := positions[c.Owner]; !known || c.Through > at {
			v.wrong(0, "checkpoint_past_owner", what, "it is at position %d, and the owner at %d", c.Through, at)
		}
		if err := (proof.Checkpoint{Through: c.Through, ProjectionVersion: c.Version, Entries: schema.DecodeEntries(c.Entries)}).Validate(); err != nil {
			v.wrong(0, "checkpoint", what, "%v", err)
		}
	}
	return nil
}

// definitions verifies that event types, constraints and triggers can be used.
func (v *verifier) definitions(ctx context.Context) error {
	all := map[string]eventlog.Definitions{}
	if err := table.Each(ctx, v.db, schema.DefinitionTable, func(d schema.DefinitionRow) {
		v.looked()
		one := all[d.EventStore]
		one.All = append(one.All, d.Definition)
		all[d.EventStore] = one
	}); err != nil {
		return err
	}
	for name, d := range all {
		if _, err := eventrules.Compile(d); err != nil {
			v.wrong(0, "definitions", fmt.Sprintf("event store %q", name), "%v", err)
		}
	}
	return table.Each(ctx, v.db, schema.TriggerTable, func(t schema.TriggerRow) {
		if _, err := new(jsonschema.Loader).Load(t.Schema); err != nil {
			v.wrong(0, "trigger_schema", fmt.Sprintf("trigger %q of event store %q", t.ID, t.EventStore), "%v", err)
		}
	})
}

// watermark verifies a property of the store, if it is a watermark.
func (v *verifier) watermark(row schema.PropertyRow) {
	if !strings.HasPrefix(row.Name, ledger.WatermarkPrefix) {
		return
	}
	v.looked()
	if _, err := time.Parse(time.RFC3339Nano, row.Value); err != nil {
		v.wrong(0, "evidence_record", fmt.Sprintf("property %q", row.Name), "%v", err)
	}
}

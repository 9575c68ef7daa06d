package engine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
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
)

// A Violation is a record that breaks a rule of the contracts.
type Violation struct {
	Rule   string `json:"rule"`   // as in "history_gap"
	Record string `json:"record"` // which one it is
	Detail string `json:"detail"`
}

// Verify looks at every record of a store, and returns those that break a rule. It writes nothing, and the store can be in
// use: what looks wrong because others write meanwhile is looked at again. progress gets the number of records that were
// looked at, now and then; it can be nil.
func Verify(ctx context.Context, s Store, progress func(records int64)) ([]Violation, error) {
	found, err := verifyStore(ctx, DriverOf(s), progress)
	var violations []Violation
	for _, v := range found {
		violations = append(violations, Violation(v))
	}
	return violations, err
}

// A violation is a record that breaks a rule. Package engine converts it to its type of the same name.
type violation struct {
	Rule   string
	Record string
	Detail string
}

// verifyStore returns the violations that are still there at a second look. progress can be nil.
func verifyStore(ctx context.Context, db driver.Driver, progress func(records int64)) ([]violation, error) {
	v := &verifier{db: db, progress: progress}
	if progress == nil {
		v.progress = func(int64) {}
	}
	switch err := checkImport(ctx, v.db); {
	case errors.Is(err, errImportUnfinished): // any record can be missing, so other violations would say nothing
		return []violation{{"import_unfinished", "store", errImportUnfinished.Reason}}, nil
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
	erasures, err := unfinishedErasures(ctx, v.db)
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

	marks map[effectKey]int64          // the times of owners, and of effects with a time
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
	v.marks, v.tails, v.types = map[effectKey]int64{}, map[eventlog.Sequence]uint64{}, map[string]bool{}
	v.erasing = map[int64]bool{}
	v.dropping = map[countersign.Namespace]bool{}
	err := eachErasure(ctx, v.db, func(_ string, e *erasure) {
		v.dropping[e.namespace()] = true
		for _, p := range e.Parents {
			v.erasing[p.Key] = true
		}
	})
	if err != nil {
		return err
	}
	if err := each(ctx, v.db, markTable, func(m markRow) { v.marks[effectKey{m.Owner, m.Effect}] = m.At }); err != nil {
		return err
	}
	if err := each(ctx, v.db, sequenceTable, func(s sequenceRow) { v.tails[s.Sequence] = s.Next }); err != nil {
		return err
	}
	if err := each(ctx, v.db, triggerTable, func(t triggerRow) { v.types["trigger/"+t.EventStore+"\x00"+t.ID] = true }); err != nil {
		return err
	}
	return each(ctx, v.db, definitionTable, func(d definitionRow) {
		v.types[fmt.Sprintf("type/%s\x00%s\x00%d", d.EventStore, d.Name, d.Generation)] = d.Kind == eventlog.EventTypeDefinition
	})
}

// together calls f for the rows of a table that begin with the key. Those with a lower key belong to nothing.
func together[R any](ctx context.Context, v *verifier, s *scan[R], key int64, f func(row *R)) error {
	for {
		row, err := s.next(ctx, v.db)
		if row == nil || err != nil {
			return err
		}
		own := s.table.firstKey(row)
		if own > key {
			return nil
		}
		if v.looked(); own < key || v.rest {
			v.wrong(own, "row_without_parent", fmt.Sprintf("%s %d", s.table.Name, own), "nothing has this key")
		} else {
			f(row)
		}
		s.take()
	}
}

// parents calls f for the rows of a table with keys from first to last, and then once for what belongs to none of them.
func parents[R any](ctx context.Context, v *verifier, t *table[R], first, last int64, f func(key int64, row *R) error) error {
	for s := newScan(t, first); ; s.take() {
		row, err := s.next(ctx, v.db)
		if err != nil {
			return err
		}
		if row == nil || t.firstKey(row) > last {
			break
		}
		key := t.firstKey(row)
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
	history, snapshots, inbox := newScan(historyTable, first), newScan(snapshotTable, first), newScan(inboxTable, first)
	outbox, receipts, latest := newScan(outboxTable, first), newScan(receiptTable, first), newScan(latestTable, first)
	leases, parked, closings := newScan(relayLeaseTable, first), newScan(parkedTable, first), newScan(closingTable, first)
	return parents(ctx, v, ownerTable, first, last, func(key int64, o *ownerRow) error {
		c := &ownerCheck{verifier: v, ownerRow: *o, key: key, effects: map[string]effectRow{}, parked: map[string]bool{}}
		c.head()
		for _, err := range []error{
			together(ctx, v, history, key, c.record), together(ctx, v, snapshots, key, c.snapshot), together(ctx, v, inbox, key, c.inbox),
			together(ctx, v, outbox, key, c.effect), together(ctx, v, receipts, key, c.receipt), together(ctx, v, latest, key, c.latest),
			together(ctx, v, leases, key, func(t *relayLeaseRow) { c.lease = *t }), together(ctx, v, parked, key, c.parkedEffect),
			together(ctx, v, closings, key, func(r *closingRow) { c.closing = r.Closing }),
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
	ownerRow
	key        int64
	through    uint64 // the last position of its history
	snapshots  int
	effects    map[string]effectRow // without their payloads
	received   int                  // effects that have a receipt
	receipts   int
	lease      relayLeaseRow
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
	head, err := c.ownerRow.head()
	if c.isSnapshot = head.Mode == durable.Snapshot; err != nil {
		c.wrong("owner_mode", "", "%v", err)
	}
	if c.Position > countersign.MaxInteger || c.Fence > countersign.MaxInteger {
		c.wrong("owner_integer", "", "position %d and fence %d are not both below 2^63", c.Position, c.Fence)
	}
	isListed := c.Number > 0 && uint64(c.Number) <= c.tails[feed]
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

func (c *ownerCheck) record(r *recordRow) {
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

func (c *ownerCheck) snapshot(r *recordRow) {
	c.snapshots++
	switch {
	case !c.isSnapshot:
		c.wrong("snapshot_of_history_owner", ", snapshot", "an owner with a history has no snapshot")
	case r.Position != c.Position:
		c.wrong("snapshot_position", ", snapshot", "it is of position %d, which is not that of the owner", r.Position)
	}
	c.version(", snapshot", r.Payload)
}

func (c *ownerCheck) inbox(r *inboxRow) {
	c.position("inbox_position", fmt.Sprintf(", inbox record %q", r.ID), r.CommittedThrough)
}

func (c *ownerCheck) effect(r *effectRow) {
	what := fmt.Sprintf(", effect %q", r.ID)
	c.position("effect_position", what, r.AcceptedAt)
	c.version(what, r.Payload)
	r.Payload.Bytes = nil
	if c.effects[r.ID] = *r; r.ReceiptID != "" {
		c.received++
	}
	switch {
	case r.ReceiptID != "" && r.phase != 0, r.ReceiptID == "" && (r.phase < effectQueued || r.phase > effectParked):
		c.wrong("effect_phase", what, "phase %d does not fit the receipt %q", r.phase, r.ReceiptID)
	case r.phase == effectDelayed && c.marks[effectKey{c.key, r.ID}] != r.NotBefore.UnixMicro():
		c.wrong("timer_without_mark", what, "no relay will publish it")
	}
}

func (c *ownerCheck) receipt(r *receiptRow) {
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

func (c *ownerCheck) latest(r *latestRow) {
	what := fmt.Sprintf(", latest value %q", r.Name)
	c.position("latest_position", what, r.Position)
	c.version(what, r.Payload)
}

func (c *ownerCheck) parkedEffect(r *parkedRow) {
	e, known := c.effects[r.Effect]
	if !known {
		c.wrong("parked_without_effect", fmt.Sprintf(", parked effect %q", r.Effect), "there is no such effect")
	}
	if r.ResolvedAt.IsZero() && e.phase == effectParked {
		c.parked[r.Effect] = true
	}
}

// end checks what must be there, when everything was seen.
func (c *ownerCheck) end() {
	if (c.Closed != 0) != (c.closing.Operator != "") || (c.Closed == erased) != (c.closing.ErasedBy != "") {
		c.wrong("owner_closing", "", "its state is %d, and it was closed by %q and erased by %q", c.Closed, c.closing.Operator, c.closing.ErasedBy)
	}
	if c.Closed == erased {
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
	_, marked := c.marks[effectKey{c.key, ""}]
	first := effectRow{}
	for id, e := range c.effects {
		if e.phase == effectQueued && (first.ID == "" || durable.ComparePending(e.Effect, first.Effect) < 0) {
			first = e
		}
		if e.phase == effectParked && !c.parked[id] {
			c.wrong("parked_without_reason", fmt.Sprintf(", effect %q", id), "no operator can find it")
		}
		if e.phase == effectQueued && c.lease.At.IsZero() && !marked {
			c.wrong("effect_without_lease", fmt.Sprintf(", effect %q", id), "no relay will publish it")
		}
	}
	if first.ID != "" && !marked && c.lease.Relay == "" && c.lease.Kind != first.Kind {
		c.wrong("lease_kind", fmt.Sprintf(", effect %q", first.ID), "it is of kind %q, and relays for kind %q look for it", first.Kind, c.lease.Kind)
	}
}

// sequences verifies the event log.
func (v *verifier) sequences(ctx context.Context, first, last int64) error {
	events, tags, claims := newScan(eventTable, first), newScan(tagTable, first), newScan(claimTable, first)
	return parents(ctx, v, sequenceTable, first, last, func(key int64, s *sequenceRow) error {
		name := fmt.Sprintf("sequence %q of namespace %q in event store %q", s.Name, s.Namespace.Name, s.Namespace.EventStore)
		next, tagged := uint64(0), 0
		err := together(ctx, v, events, key, func(e *eventRow) {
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
			if !isSealed(e.Content) && !json.Valid(e.Content) {
				v.wrong(key, "event_content", what, "the content is not JSON")
			}
			if !v.types[fmt.Sprintf("type/%s\x00%s\x00%d", s.Namespace.EventStore, e.Type, e.Generation)] {
				v.wrong(key, "event_type", what, "generation %d of type %q is not registered", e.Generation, e.Type)
			}
		})
		if err == nil {
			err = together(ctx, v, tags, key, func(t *tagRow) {
				if t.Number < s.Next {
					tagged--
				} else {
					v.wrong(key, "tag_past_end", fmt.Sprintf("%s, tag of event %d", name, t.Number), "the next number is %d", s.Next)
				}
			})
		}
		if err == nil {
			err = together(ctx, v, claims, key, func(c *claimRow) {
				if c.Number >= s.Next {
					v.wrong(key, "claim_past_end", fmt.Sprintf("%s, unique value of event %d", name, c.Number), "the next number is %d", s.Next)
				}
			})
		}
		if err != nil || v.rest {
			return err
		}
		if next < s.Next && s.Sequence != feed {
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
	lanes, occurrences, ids, schedules := newScan(laneTable, first), newScan(occurrenceTable, first), newScan(idTable, first), newScan(scheduleTable, first)
	return parents(ctx, v, queueTable, first, last, func(key int64, q *queueRow) error {
		leases := map[string]int{}
		known := map[string]int{}
		recorded := 0
		err := together(ctx, v, lanes, key, func(l *laneRow) { known[l.Trigger] = l.Leases })
		if err == nil {
			err = together(ctx, v, occurrences, key, func(o *occurrenceRow) {
				if recorded++; o.phase == leased {
					leases[o.Trigger]++
				}
				v.occurrence(key, q.Scope, o, known)
			})
		}
		var some []idRow
		if err == nil {
			err = together(ctx, v, ids, key, func(r *idRow) { recorded, some = recorded-1, append(some, *r) })
		}
		for page := range slices.Chunk(some, rowsAtOnce) {
			if err == nil {
				err = v.ids(ctx, q.Scope, page)
			}
		}
		if recorded != 0 {
			v.wrong(key, "occurrence_ids", fmt.Sprintf("queue %+v", q.Scope), "%d ids are missing", recorded)
		}
		if err == nil {
			err = together(ctx, v, schedules, key, func(s *scheduleRow) {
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
func (v *verifier) ids(ctx context.Context, scope countersign.Scope, some []idRow) error {
	read := occurrenceNames.find()
	want := map[uint64]idRow{}
	for _, r := range some {
		want[r.Number] = r
		read.add(rowAt(r.Queue, r.Number))
	}
	if err := v.db.Read(ctx, &read.Read); err != nil {
		return err
	}
	for o := range read.each {
		if idOf(o.item(scope).ID) != want[o.Number].ID {
			v.wrong(o.Queue, "occurrence_id", fmt.Sprintf("occurrence %q of trigger %q", o.IdempotencyID, o.Trigger), "its id is not that of its names")
		}
	}
	return nil
}

func (v *verifier) occurrence(key int64, scope countersign.Scope, o *occurrenceRow, lanes map[string]int) {
	what := fmt.Sprintf("occurrence %q of trigger %q", o.IdempotencyID, o.Trigger)
	ended := o.phase >= completed
	if _, ok := lanes[o.Trigger]; !ok {
		v.wrong(key, "occurrence_without_trigger", what, "no worker finds it, because the queue does not know its trigger")
	}
	switch {
	case o.phase < ready || o.phase > cancelled && o.phase != completed+pruned && o.phase != cancelled+pruned:
		v.wrong(key, "occurrence_phase", what, "phase %d is unknown", o.phase)
	case uint64(max(o.Attempt, 0)) > o.Epoch: //nolint:gosec // it is not negative
		v.wrong(key, "occurrence_attempt", what, "attempt %d came with epoch %d", o.Attempt, o.Epoch)
	case ended == o.EndedAt.IsZero():
		v.wrong(key, "occurrence_end", what, "phase %d does not fit the time of its end", o.phase)
	case o.phase == leased && o.Worker == "":
		v.wrong(key, "occurrence_worker", what, "it is leased to nobody")
	case !v.types["trigger/"+scope.EventStore+"\x00"+o.Trigger]:
		v.wrong(key, "occurrence_trigger", what, "the trigger is not registered")
	}
}

// observers verifies the observers of sequences.
func (v *verifier) observers(ctx context.Context, first, last int64) error {
	partitions, skips := newScan(partitionTable, first), newScan(skipTable, first)
	return parents(ctx, v, observerTable, first, last, func(key int64, o *observerRow) error {
		name := fmt.Sprintf("observer %q of %+v", o.State.Key.Name, o.State.Key.Sequence)
		if tail := v.tails[o.State.Key.Sequence]; o.State.Next > tail {
			v.wrong(key, "observer_past_end", name, "its cursor is at %d, and the next number is %d", o.State.Next, tail)
		}
		err := together(ctx, v, partitions, key, func(p *partitionRow) {
			if p.From > o.State.Next && p.From > v.tails[o.State.Key.Sequence] {
				v.wrong(key, "partition_past_end", fmt.Sprintf("%s, partition %q", name, p.Source), "it begins at %d", p.From)
			}
		})
		if err == nil {
			err = together(ctx, v, skips, key, func(*partitionRow) {})
		}
		return err
	})
}

// others verifies the tables that stand alone. Their violations have the key 0.
func (v *verifier) others(ctx context.Context, _, _ int64) error {
	if err := each(ctx, v.db, effectReceiptTable, func(r receipt.Receipt) {
		v.looked()
		next := v.tails[eventlog.Sequence{Namespace: r.Key.Namespace, Name: r.Sequence}]
		if r.Outcome == receipt.Appended && (r.First > r.Last || r.Last >= next) && !v.dropping[r.Key.Namespace] {
			v.wrong(0, "effect_receipt_events", fmt.Sprintf("receipt of effect %q of occurrence %q", r.Key.Effect, r.Key.Occurrence), "it names the events %d to %d, and the next number is %d", r.First, r.Last, next)
		}
	}); err != nil {
		return err
	}
	var saved []checkpointRow
	if err := each(ctx, v.db, checkpointTable, func(c checkpointRow) { saved = append(saved, c) }); err != nil {
		return err
	}
	for some := range slices.Chunk(saved, rowsAtOnce) {
		if err := v.checkpoints(ctx, some); err != nil {
			return err
		}
	}
	if err := each(ctx, v.db, evidenceTable, v.evidence); err != nil {
		return err
	}
	if err := each(ctx, v.db, storeTable, v.watermark); err != nil {
		return err
	}
	return v.definitions(ctx)
}

// evidence verifies the record of a message.
func (v *verifier) evidence(row evidenceRow) {
	v.looked()
	what := fmt.Sprintf("evidence about message %q", row.Key)
	r, err := row.record(time.Time{})
	if err != nil {
		v.wrong(0, "evidence_record", what, "%v", err)
		return
	}
	if again, err := newEvidenceRow(r); err != nil || again.Listed != row.Listed || again.ExpiresAt.UnixMicro() != row.ExpiresAt.UnixMicro() {
		v.wrong(0, "evidence_index", what, "it can't be found as one in state %s that expires at %v", r.State, r.ExpiresAt)
	}
	if missing := ackrules.MissingField(r); missing != "" {
		v.wrong(0, "evidence_missing", what, "its state is %s, without %s", r.State, missing)
	}
}

func (v *verifier) checkpoints(ctx context.Context, some []checkpointRow) error {
	owners := ownerByID.find()
	for _, c := range some {
		owners.add(ownerRow{ID: c.Owner})
	}
	if err := v.db.Read(ctx, &owners.Read); err != nil {
		return err
	}
	positions := map[string]uint64{}
	for o := range owners.each {
		positions[o.ID] = o.Position
	}
	for _, c := range some {
		v.looked()
		what := fmt.Sprintf("checkpoint of projection %q for owner %q", c.Projection, c.Owner)
		if at, known := positions[c.Owner]; !known || c.Through > at {
			v.wrong(0, "checkpoint_past_owner", what, "it is at position %d, and the owner at %d", c.Through, at)
		}
		if err := (proof.Checkpoint{Through: c.Through, ProjectionVersion: c.Version, Entries: decodeEntries(c.Entries)}).Validate(); err != nil {
			v.wrong(0, "checkpoint", what, "%v", err)
		}
	}
	return nil
}

// definitions verifies that event types, constraints and triggers can be used.
func (v *verifier) definitions(ctx context.Context) error {
	all := map[string]eventlog.Definitions{}
	if err := each(ctx, v.db, definitionTable, func(d definitionRow) {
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
	return each(ctx, v.db, triggerTable, func(t triggerRow) {
		if _, err := new(jsonschema.Loader).Load(t.Schema); err != nil {
			v.wrong(0, "trigger_schema", fmt.Sprintf("trigger %q of event store %q", t.ID, t.EventStore), "%v", err)
		}
	})
}

package engine

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/receipt"
	receiptrules "github.com/countersign/countersign/receipt/rules"
	"github.com/countersign/countersign/store/driver"
)

// The rows of a sequence begin with its key. It is not used again while the sequence
// exists.
type (
	sequenceRow struct {
		Key int64
		eventlog.Sequence
		eventrules.IndexState
	}
	eventRow struct {
		Sequence int64
		eventlog.Recorded
	}
	tagRow struct {
		Sequence int64
		Tag      []byte // its key
		Number   uint64
	}
	claimRow struct {
		Sequence int64
		eventrules.Claim
	}
)

var (
	sequenceTable = newTable("sequences", func(r *sequenceRow) []tableColumn {
		return []tableColumn{
			keyColumn("sequence_key", &r.Key),
			requiredColumn("event_store", &r.Namespace.EventStore),
			requiredColumn("namespace", &r.Namespace.Name),
			requiredColumn("name", &r.Name),
			requiredColumn("next", &r.Next),
			requiredColumn("indexed", &r.Indexed),
			requiredColumn("building", &r.Building),
			requiredColumn("through", &r.Through),
		}
	},
		index{name: "sequences_name", columns: "event_store namespace name", unique: true})
	eventTable = newTable("events", func(r *eventRow) []tableColumn {
		return []tableColumn{
			keyColumn("sequence_key", &r.Sequence),
			keyColumn("number", &r.Number),
			requiredColumn("type", &r.Type),
			requiredColumn("generation", &r.Generation),
			requiredColumn("source", &r.Source),
			optionalColumn("source_type", &r.SourceType),
			optionalColumn("stream_type", &r.StreamType),
			optionalColumn("stream_id", &r.StreamID),
			optionalColumn("subject", &r.Subject),
			optionalColumn("tags", &r.Tags),
			requiredColumn("content", &r.Content),
			requiredColumn("occurred", &r.Occurred),
			optionalColumn("correlation_id", &r.CorrelationID),
			optionalColumn("causation_id", &r.CausationID),
			optionalColumn("caused_by", &r.CausedBy),
		}
	},
		index{name: "events_type", columns: "sequence_key type number"},
		index{name: "events_source", columns: "sequence_key source number"},
		index{name: "events_source_type", columns: "sequence_key source_type number"},
		index{name: "events_stream_type", columns: "sequence_key stream_type number"},
		index{name: "events_stream_id", columns: "sequence_key stream_id number"})
	tagTable = newTable("event_tags", func(r *tagRow) []tableColumn {
		return []tableColumn{
			keyColumn("sequence_key", &r.Sequence),
			keyColumn("tag", &r.Tag),
			keyColumn("number", &r.Number),
		}
	})
	// In one index a source holds one value, and a value has one holder.
	claimTable = newTable("claims", func(r *claimRow) []tableColumn {
		return []tableColumn{
			keyColumn("sequence_key", &r.Sequence),
			keyColumn("index_key", (*[32]byte)(&r.Index)),
			keyColumn("source", &r.Source),
			requiredColumn("value_key", (*[32]byte)(&r.Value)),
			requiredColumn("number", &r.Number),
		}
	},
		index{name: "claims_value", columns: "sequence_key index_key value_key", unique: true})
	effectReceiptTable = newTable("effect_receipts", func(r *receipt.Receipt) []tableColumn {
		return []tableColumn{
			keyColumn("event_store", &r.Key.Namespace.EventStore),
			keyColumn("namespace", &r.Key.Namespace.Name),
			keyColumn("occurrence", &r.Key.Occurrence),
			keyColumn("effect", &r.Key.Effect),
			requiredColumn("outcome", (*string)(&r.Outcome)),
			optionalColumn("sequence", &r.Sequence),
			requiredColumn("first", &r.First),
			requiredColumn("last", &r.Last),
			optionalColumn("reasons", &r.Reasons),
			requiredColumn("epoch", &r.Epoch),
			requiredColumn("recorded_at", &r.RecordedAt),
			optionalColumn("response", &r.Response),
		}
	})

	sequenceByName     = sequenceTable.query("event_store namespace name", "")
	sequencesIn        = sequenceTable.query("event_store namespace", "").locked()
	lockSequence       = sequenceByName.locked()
	claimBySource      = claimTable.query("sequence_key index_key source", "")
	claimByValue       = claimTable.query("sequence_key index_key value_key", "")
	anyClaims          = claimTable.query("sequence_key", "").show("sequence_key index_key source")
	effectReceiptByKey = effectReceiptTable.query("event_store namespace occurrence effect", "").confirmed()
	effectReceiptsOf   = effectReceiptTable.query("event_store namespace occurrence", "").confirmed()

	moveSequence = sequenceTable.setting("next")
	moveIndex    = sequenceTable.setting("indexed building through")
)

// notice names a sequence to other processes, which heard reads.
func notice(s eventlog.Sequence) string {
	return strings.Join([]string{s.Namespace.EventStore, s.Namespace.Name, s.Name}, "\x1f")
}

// heard wakes those who wait for what another process has written.
func (s *shared) heard(notice string) {
	if notice == "" { // some may have been missed
		s.signals.wakeAll()
		return
	}
	s.signals.wake(notice)
}

// An appendBatch is appends that are decided one after another and written together.
type appendBatch struct {
	roots     *roots
	appends   []*appendRequest
	found     receiptrules.Found
	sequences map[eventlog.Sequence]*openSequence
	order     []*openSequence // by their first appends
}

// An openSequence is a sequence that appends are about to change.
type openSequence struct {
	touches []eventrules.Touch
	touch   eventrules.Touch // all of them
	key     int64
	slice   eventrules.Slice
	changed time.Time // when the definitions were changed last
	claimed bool      // the claims were read
}

// carryOutAppends looks for unfinished drops only if the database drops namespaces in steps.
func carryOutAppends(known *roots, dropsInSteps bool) executeFunc[*appendRequest] {
	return func(ctx context.Context, tx driver.Tx, appends []*appendRequest) error {
		b := &appendBatch{roots: known, appends: appends, found: receiptrules.Found{}, sequences: map[eventlog.Sequence]*openSequence{}}
		for _, a := range appends {
			name, ok := a.Sequence()
			if !ok {
				continue
			}
			if b.sequences[name] == nil {
				b.sequences[name] = &openSequence{}
				b.order = append(b.order, b.sequences[name])
			}
			b.sequences[name].touches = append(b.sequences[name].touches, a.prepared.Touch())
		}
		for _, s := range b.order {
			s.touch = eventrules.Union(s.touches...)
		}
		if err := b.readSequences(ctx, tx); err != nil {
			return err
		}
		if reserved, err := b.reserveMissing(ctx, tx); err != nil {
			return err
		} else if reserved { // somebody else may have created one before
			if err := b.readSequences(ctx, tx); err != nil {
				return err
			}
		}
		if err := b.readRecords(ctx, tx); err != nil {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		for _, s := range b.order {
			s.slice.Now = eventrules.Microseconds(now)
		}
		var drops map[string]bool
		if dropsInSteps {
			drops, err = b.readDrops(ctx, tx)
			if err != nil {
				return err
			}
		}
		for _, a := range appends {
			if drops != nil && drops[namespaceErasure(a.namespace())] {
				a.Fail(errDropUnfinished(a.namespace()))
				continue
			}
			if name, ok := a.Sequence(); ok {
				s := b.sequences[name]
				a.decide(b.found, &s.slice, s.changed, eventrules.Microseconds(now))
			} else {
				a.decide(b.found, nil, time.Time{}, eventrules.Microseconds(now))
			}
		}
		return b.write(ctx, tx, now)
	}
}

// readSequences locks the rows of the sequences, and reads those of their event stores, the
// receipts, and the claims in sequences whose keys it knows.
func (b *appendBatch) readSequences(ctx context.Context, tx driver.Tx) error {
	sequences, stores, receipts := lockSequence.find(), eventStoreByName.find(), effectReceiptByKey.find()
	bySource, byValue := claimBySource.find(), claimByValue.find()
	for _, a := range b.appends {
		if key, ok := a.Key(); ok {
			receipts.add(receipt.Receipt{Key: key})
		}
	}
	known := map[string]eventStoreRow{}
	guessed := map[int64]*openSequence{}
	for _, s := range b.order {
		s.slice, s.claimed = eventrules.Slice{}, false
		sequences.add(sequenceRow{Sequence: s.touch.Sequence})
		if name := s.touch.Sequence.Namespace.EventStore; known[name].Name == "" {
			known[name] = eventStoreRow{Name: name}
			stores.add(known[name])
		}
		if key, ok := recallKey(b.roots, lockSequence, sequenceRow{Sequence: s.touch.Sequence}); ok {
			guessed[key] = s
			findClaims(key, s.touch, bySource, byValue)
		}
	}
	if err := tx.Read(ctx, &sequences.Read, &stores.Read, &receipts.Read, &bySource.Read, &byValue.Read); err != nil {
		return err
	}
	for r := range receipts.each {
		b.found[r.Key] = r
	}
	for row := range stores.each {
		known[row.Name] = row
	}
	for _, s := range b.order {
		row := known[s.touch.Sequence.Namespace.EventStore]
		s.slice.Revision, s.slice.Constraints, s.changed = row.Revision, row.Constraints, row.ChangedAt
	}
	for row := range sequences.each {
		s := b.sequences[row.Sequence]
		s.key, s.slice.Exists, s.slice.Next, s.slice.Indexed = row.Key, true, row.Next, row.Indexed
		s.claimed = guessed[row.Key] == s
	}
	for _, row := range append(bySource.rows(), byValue.rows()...) {
		if s := guessed[row.Sequence]; s.claimed {
			s.slice.AddClaim(row.Claim)
		}
	}
	return nil
}

// reserveMissing reserves the names of sequences that don't exist. They can't be locked, but
// what is decided here can rest on it that nobody creates them.
func (b *appendBatch) reserveMissing(ctx context.Context, tx driver.Tx) (reserved bool, err error) {
	var missing []string
	for _, s := range b.order {
		if !s.slice.Exists {
			missing = append(missing, notice(s.touch.Sequence))
		}
	}
	slices.Sort(missing) // so that two transactions do not wait for each other
	for _, name := range missing {
		if err := tx.Reserve(ctx, "sequence\x00"+name); err != nil {
			return false, err
		}
	}
	return len(missing) > 0, nil
}

// readRecords reads the claims and the concurrency scopes that the appends touch.
func (b *appendBatch) readRecords(ctx context.Context, tx driver.Tx) error {
	for _, s := range b.order {
		if !s.slice.Exists {
			continue
		}
		if !s.claimed {
			if err := readClaims(ctx, tx, s.key, s.touch, &s.slice); err != nil {
				return err
			}
		}
		for _, scope := range s.touch.Scopes {
			highest, ok, err := highestEvent(ctx, tx, s.key, s.slice.Next, scope.Filter(), scope.Expected.From())
			if err != nil {
				return err
			}
			if ok {
				s.slice.SetHighest(scope, highest)
			}
		}
	}
	return nil
}

func readClaims(ctx context.Context, r driver.Reader, key int64, t eventrules.Touch, s *eventrules.Slice) error {
	bySource, byValue := claimBySource.find(), claimByValue.find()
	findClaims(key, t, bySource, byValue)
	if len(t.ClaimKeys)+len(t.ClaimValues) == 0 {
		return nil
	}
	if err := r.Read(ctx, &bySource.Read, &byValue.Read); err != nil {
		return err
	}
	for _, row := range append(bySource.rows(), byValue.rows()...) {
		s.AddClaim(row.Claim)
	}
	return nil
}

func findClaims(key int64, t eventrules.Touch, bySource, byValue *reading[claimRow]) {
	for _, k := range t.ClaimKeys {
		bySource.add(claimRow{key, eventrules.Claim{Index: k.Index, Source: k.Source}})
	}
	for _, v := range t.ClaimValues {
		byValue.add(claimRow{key, eventrules.Claim{Index: v.Index, Value: v.Value}})
	}
}

func claimWrites(key int64, deleted []eventrules.ClaimKey, inserted []eventrules.Claim) []driver.Write {
	if len(deleted)+len(inserted) == 0 {
		return nil
	}
	gone, new := claimTable.deletes(), claimTable.insert()
	for _, k := range deleted {
		gone.add(claimRow{key, eventrules.Claim{Index: k.Index, Source: k.Source}})
	}
	for _, c := range inserted {
		new.add(claimRow{key, c})
	}
	return []driver.Write{gone.Write, new.Write}
}

// write writes what the appends came to that were not refused.
func (b *appendBatch) write(ctx context.Context, tx driver.Tx, now time.Time) error {
	created, moved, receipts := sequenceTable.insert(), sequenceTable.write(moveSequence), effectReceiptTable.insert()
	events, tags := eventTable.insert(), tagTable.insert()
	var claims []driver.Write
	for _, a := range b.appends {
		if _, ok := a.Key(); ok && a.Writes() {
			receipts.add(a.plan.Receipt)
		}
	}
	for _, s := range b.order {
		c := s.slice.Changes()
		if !c.Writes() {
			continue
		}
		row := sequenceRow{Key: s.key, Sequence: s.touch.Sequence, IndexState: eventrules.IndexState{Next: c.Next, Indexed: c.Indexed}}
		if c.Creates {
			row.Key = newKey(now)
			created.add(row)
		} else {
			moved.add(row)
		}
		events.grow(len(c.Events))
		for _, e := range c.Events {
			events.add(eventRow{row.Key, e})
			for _, t := range e.Tags {
				tags.add(tagRow{row.Key, []byte(eventrules.TagKey(t)), e.Number})
			}
		}
		claims = append(claims, claimWrites(row.Key, c.DeleteClaims, c.InsertClaims)...)
		if len(c.Events) > 0 {
			tx.Notify(notice(row.Sequence))
		}
	}
	return tx.Write(ctx, append([]driver.Write{created.Write, moved.Write, events.Write, tags.Write, receipts.Write}, claims...)...)
}

// change carries out anything but an append in a transaction of its own.
func (e *Events) change(ctx context.Context, op string, q eventlog.Sequence, f func(ctx context.Context, tx driver.Tx) error) error {
	return change(ctx, e.db, f, func(err error) error { return &eventlog.UnknownOutcomeError{Op: op, Sequence: q, Err: err} })
}

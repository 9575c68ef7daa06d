package events

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/receipt"
	receiptrules "github.com/countersign/countersign/receipt/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/erasure"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var moveSequence = table.Setting(&schema.SequenceTable.Table, "next")

// An appendBatch is appends that are decided one after another and written together.
type appendBatch struct {
	rows      *txn.RowCache
	keyMaker  txn.KeyMaker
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

// executeAppends looks for unfinished drops only if the database drops namespaces in steps.
func executeAppends(h *txn.Handle) txn.ExecuteFunc[*appendRequest] {
	dropsInSteps := h.MaxDeletes > 0
	return func(ctx context.Context, tx driver.Tx, appends []*appendRequest) error {
		b := &appendBatch{rows: h.Rows, keyMaker: h.KeyMaker(), appends: appends, found: receiptrules.Found{}, sequences: map[eventlog.Sequence]*openSequence{}}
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
		reserved, err := b.reserveMissing(ctx, tx)
		if err != nil {
			return err
		}
		if reserved { // somebody else may have created one before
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
			if drops != nil && drops[erasure.NamespaceProperty(a.namespace())] {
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
	sequences := table.Find(schema.LockSequence)
	stores := table.Find(schema.EventStoreByName)
	receipts := table.Find(effectReceiptByKey)
	bySource := table.Find(claimBySource)
	byValue := table.Find(claimByValue)
	for _, a := range b.appends {
		if key, ok := a.Key(); ok {
			receipts.Add(receipt.Receipt{Key: key})
		}
	}
	known := map[string]schema.EventStoreRow{}
	byCachedKey := map[int64]*openSequence{}
	for _, s := range b.order {
		s.slice = eventrules.Slice{}
		s.claimed = false
		sequences.Add(schema.SequenceRow{Sequence: s.touch.Sequence})
		if name := s.touch.Sequence.Namespace.EventStore; known[name].Name == "" {
			known[name] = schema.EventStoreRow{Name: name}
			stores.Add(known[name])
		}
		if key, ok := txn.RecallKey(b.rows, schema.LockSequence, schema.SequenceRow{Sequence: s.touch.Sequence}); ok {
			byCachedKey[key] = s
			findClaims(key, s.touch, bySource, byValue)
		}
	}
	if err := tx.Read(ctx, &sequences.Read, &stores.Read, &receipts.Read, &bySource.Read, &byValue.Read); err != nil {
		return err
	}
	for r := range receipts.Each {
		b.found[r.Key] = r
	}
	for row := range stores.Each {
		known[row.Name] = row
	}
	for _, s := range b.order {
		row := known[s.touch.Sequence.Namespace.EventStore]
		s.slice.Revision = row.Revision
		s.slice.Constraints = row.Constraints
		s.changed = row.ChangedAt
	}
	for row := range sequences.Each {
		s := b.sequences[row.Sequence]
		if s == nil {
			return txn.UnaskedRow(&sequences.Read, row.Name)
		}
		s.key = row.Key
		s.slice.Exists = true
		s.slice.Next = row.Next
		s.slice.Indexed = row.Indexed
		s.claimed = byCachedKey[row.Key] == s
	}
	for _, row := range append(bySource.Rows(), byValue.Rows()...) {
		if s := byCachedKey[row.Sequence]; s.claimed {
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
			missing = append(missing, b.reservation(s.touch.Sequence))
		}
	}
	slices.Sort(missing) // so that two transactions do not wait for each other
	for _, name := range missing {
		if err := tx.Reserve(ctx, name); err != nil {
			return false, err
		}
	}
	return len(missing) > 0, nil
}

// reservation returns the name that stands for a sequence.
func (b *appendBatch) reservation(s eventlog.Sequence) string {
	if !b.keyMaker.HasPartitions() {
		return "sequence\x00" + notice(s)
	}
	return "sequence\x00" + txn.NamespacePartition(s.Namespace) + "\x00" + s.Name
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

// write writes what the appends came to that were not refused.
func (b *appendBatch) write(ctx context.Context, tx driver.Tx, now time.Time) error {
	created := table.Insert(schema.SequenceTable)
	moved := table.Update(schema.SequenceTable, moveSequence)
	receipts := table.Insert(schema.EffectReceiptTable)
	events := table.Insert(schema.EventTable)
	tags := table.Insert(schema.TagTable)
	var claims []driver.Write
	for _, a := range b.appends {
		if _, ok := a.Key(); ok && a.Writes() {
			receipts.Add(a.plan.Receipt)
		}
	}
	for _, s := range b.order {
		c := s.slice.Changes()
		if !c.Writes() {
			continue
		}
		row := schema.SequenceRow{Key: s.key, Sequence: s.touch.Sequence, IndexState: eventrules.IndexState{Next: c.Next, Indexed: c.Indexed}}
		if c.Creates {
			row.Key = b.keyMaker.NewKey(now, row.Namespace.EventStore, row.Namespace.Name)
			created.Add(row)
		} else {
			moved.Add(row)
		}
		table.Grow(&events.Write, len(c.Events))
		for _, e := range c.Events {
			events.Add(schema.EventRow{Sequence: row.Key, Recorded: e})
			for _, t := range e.Tags {
				tags.Add(schema.TagRow{Sequence: row.Key, Tag: []byte(eventrules.TagKey(t)), Number: e.Number})
			}
		}
		claims = append(claims, claimWrites(row.Key, c.DeleteClaims, c.InsertClaims)...)
		if len(c.Events) > 0 {
			tx.Notify(notice(row.Sequence))
		}
	}
	return tx.Write(ctx, append([]driver.Write{created.Write, moved.Write, events.Write, tags.Write, receipts.Write}, claims...)...)
}

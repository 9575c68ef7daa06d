package events

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/receipt"
	receiptrules "github.com/countersign/countersign/receipt/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/erasure"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/store/internal/group"
)

// AppendEvents implements [eventlog.Store]. It appends events to one event sequence.
func (e *Events) AppendEvents(ctx context.Context, req eventlog.AppendEvents) (_ eventlog.Appended, err error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.Appended{}, err
	}
	ctx, end := e.begin(ctx, req.Sequence.Namespace)
	defer func() { end(false, err) }()
	a, err := e.append(ctx, req, func(p *eventrules.Prepared) *appendRequest { return &appendRequest{prepared: p} })
	if err != nil {
		return eventlog.Appended{}, err
	}
	appended := a.plan.Log.Appended
	appended.Settlement = e.settlement
	return appended, nil
}

// append validates and encrypts the events of req, and writes them to the event log. It starts again if the definitions
// of event types or constraints change meanwhile. The caller must have called req.Check.
//
// The callback bind builds the write request from the validated events. It can add a receipt, the record that keeps a
// retried job from appending the events twice.
func (e *Events) append(ctx context.Context, req eventlog.AppendEvents, bind func(*eventrules.Prepared) *appendRequest) (*appendRequest, error) {
	if req.Sequence.Named() == Feed {
		return nil, errFeed
	}
	eventStore := req.Sequence.Namespace.EventStore
	for n := 1; ; n++ {
		catalog, err := e.catalog(ctx, eventStore)
		if err != nil {
			return nil, err
		}
		prepared, err := catalog.Prepare(req)
		if err == nil {
			prepared, err = e.sealer.SealEvents(ctx, prepared)
		}
		if err != nil {
			return nil, err
		}
		request := bind(prepared)
		request.changed = catalog.changed
		a, err := e.execute(ctx, request)
		switch {
		case err == nil:
			return a, nil
		case !mustPrepareAgain(err):
			// A retry can't fix this error. Don't read the failed request (a), because a running batch may still modify
			// it.
			return nil, err
		case n == txn.DefinitionAttempts:
			return nil, &store.UnavailableError{Reason: "the definitions keep changing", Err: err}
		case errors.Is(err, eventrules.ErrIndexIncomplete):
			if err := e.completeIndex(ctx, req.Sequence.Named()); err != nil {
				return nil, err
			}
		default:
			e.forgetCatalog(eventStore)
		}
	}
}

// execute runs an append request in the next batch, and returns the request with its result filled in. If ctx can be
// cancelled, it runs and returns a copy, because the caller may return while the batch still uses the request.
func (e *Events) execute(ctx context.Context, a *appendRequest) (*appendRequest, error) {
	if ctx.Done() != nil {
		a = a.Clone()
	}
	err := e.batcher.Execute(ctx, a)
	if exists, ok := errors.AsType[*driver.ExistsError](err); ok && exists.Table == schema.EffectReceiptTable.Name {
		if key, ok := a.Key(); ok {
			return a, &receipt.UnsettledError{Key: key, Err: exists.Err}
		}
	}
	if err != nil {
		return a, err
	}
	if sequence, ok := a.Sequence(); ok && a.Writes() {
		e.appended(notice(sequence))
	}
	return a, nil
}

func (e *Events) begin(ctx context.Context, ns countersign.Namespace) (context.Context, func(duplicate bool, err error)) {
	return telemetry.Begin(ctx, e.telemetry, countersign.Operation{Name: countersign.AppendEvents, Kind: ns.EventStore})
}

// mustPrepareAgain reports whether a failed append of events should be validated again and retried. That is so if err
// says that the event type or constraint definitions have changed, or that a unique constraint's index is not built
// yet.
func mustPrepareAgain(err error) bool {
	return errors.Is(err, eventrules.ErrDefinitionsChanged) || errors.Is(err, eventrules.ErrIndexIncomplete)
}

// An appendRequest is one request in a batch of event log writes. It appends events, stores a receipt, or does both. A
// receipt records that a job has performed an action, so that a retry does not repeat it.
type appendRequest struct {
	group.Ticket
	prepared *eventrules.Prepared
	// changed is the modification time of the event type and constraint definitions that the events were validated
	// against.
	changed time.Time
	with    *receipt.AppendWithReceipt
	record  *receipt.RecordEffect

	plan receiptrules.Plan
	err  error
	// indexIncomplete tells the caller to finish building the index that enforces the event sequence's unique
	// constraints. It is set only for a duplicate of an earlier append, whose process may have left that index
	// unfinished.
	indexIncomplete bool
	// from is the number that the sequence's next event had before this transaction appended anything. It is reported
	// in the error if the commit's outcome is unknown. It is atomic, because a cancelled caller may read it while the
	// transaction runs.
	from atomic.Uint64
}

// Sequence returns the event sequence that the request appends to. It returns false if the request appends no events,
// and only records that a job has performed an action.
func (a *appendRequest) Sequence() (eventlog.Sequence, bool) {
	if a.prepared == nil {
		return eventlog.Sequence{}, false
	}
	return a.prepared.Append.Sequence, true
}

// Key returns the key of the request's receipt, the record that keeps a retried job from repeating an action. It
// returns false for an append without a receipt.
func (a *appendRequest) Key() (receipt.Key, bool) {
	switch {
	case a.with != nil:
		return a.with.Key(), true
	case a.record != nil:
		return a.record.Key, true
	}
	return receipt.Key{}, false
}

// Partition implements [txn.Request]. Appends are sharded by their namespace.
func (a *appendRequest) Partition() string { return txn.NamespacePartition(a.namespace()) }

// LockName identifies the database lock that the request needs: requests with equal names need the same lock. A request
// with events returns the name of its event sequence. A request without events only records that a job has performed an
// action, and returns a name made of that job and action.
func (a *appendRequest) LockName() string {
	if q, ok := a.Sequence(); ok {
		return notice(q)
	}
	return notice(eventlog.Sequence{Namespace: a.record.Namespace}) + a.record.Occurrence + "\x1f" + a.record.Key.Effect
}

// Bytes implements [group.Member]. It returns the size of the request's events and stored response, which counts
// towards the size limit of a batch.
func (a *appendRequest) Bytes() int {
	switch {
	case a.with != nil:
		return a.prepared.Append.Size() + len(a.with.Response)
	case a.record != nil:
		return len(a.record.Response)
	}
	return a.prepared.Append.Size()
}

// decide works out what one append request must write, without accessing the database. It stores the result in a.plan,
// or the reason for a refusal in a.err.
//
// Later requests in the same transaction must see that result. So decide also applies it to s, the event sequence's
// state, and to found, the records that detect duplicate requests.
func (a *appendRequest) decide(found receiptrules.Found, s *eventrules.Slice, changed, now time.Time) {
	if s != nil {
		a.from.Store(s.Stored())
	}
	switch {
	case a.record != nil:
		a.plan = receiptrules.DecideRecord(found, now, *a.record)
		a.err = nil
	case a.with != nil:
		a.plan, a.err = receiptrules.DecideAppend(found, s, *a.with, a.prepared)
	default:
		var log eventrules.Plan
		log, a.err = eventrules.DecideAppend(s, a.prepared)
		a.plan = receiptrules.Plan{Log: log}
	}
	if a.err == nil && !a.plan.AlreadyRecorded && !changed.Equal(a.changed) {
		a.err = eventrules.ErrDefinitionsChanged
	}
	if a.err != nil {
		return
	}
	if a.plan.AlreadyRecorded {
		// A duplicate request returns the result of the original request, which may be in the same batch. Copy that
		// result, because the original request's caller may return first and modify it.
		a.plan.Receipt = a.plan.Receipt.Clone()
	}
	if key, ok := a.Key(); ok {
		found[key] = a.plan.Receipt
	}
	switch {
	case s == nil:
	case a.plan.AlreadyRecorded:
		sequence, _ := a.Sequence()
		a.indexIncomplete = s.Exists && s.Indexed != s.Constraints && a.plan.Receipt.Sequence == sequence.Name
	default:
		s.Apply(a.plan.Log)
	}
}

// Writes reports whether the request has anything to write to the database. A refused or duplicate request has nothing.
// Any other request writes if it has events, or a receipt (the record that detects its duplicates).
func (a *appendRequest) Writes() bool {
	if a.err != nil || a.plan.AlreadyRecorded {
		return false
	}
	_, receipts := a.Key()
	return receipts || a.plan.Log.Appended.Count > 0
}

// Verdict implements [group.Member]. It returns the error for the request's caller, or nil on success.
func (a *appendRequest) Verdict() error { return a.err }

// Fail discards the request's planned writes, and makes err the result that its caller gets.
func (a *appendRequest) Fail(err error) {
	a.plan = receiptrules.Plan{}
	a.err = err
}

// UnknownOutcome wraps err in the error for a request that may or may not have been committed: a
// [*receipt.UnknownOutcomeError], or an [*eventlog.UnknownOutcomeError] if the request stores no receipt.
func (a *appendRequest) UnknownOutcome(err error) error {
	if key, ok := a.Key(); ok {
		return &receipt.UnknownOutcomeError{Key: key, Err: err}
	}
	return &eventlog.UnknownOutcomeError{Op: eventlog.OpAppend, Sequence: a.prepared.Append.Sequence, From: a.from.Load(), Err: err}
}

// Clone returns a copy of a request that has not run yet. The copy shares no memory with the caller's request, so the
// store may still write it after the caller has returned.
func (a *appendRequest) Clone() *appendRequest {
	c := &appendRequest{Ticket: a.Ticket, changed: a.changed}
	if a.prepared != nil {
		c.prepared = a.prepared.Clone()
	}
	if a.with != nil {
		with := *a.with
		with.AppendEvents = c.prepared.Append
		with.Response = append([]byte(nil), a.with.Response...)
		c.with = &with
	}
	if a.record != nil {
		record := *a.record
		record.Response = append([]byte(nil), a.record.Response...)
		record.Reasons = append([]string(nil), a.record.Reasons...)
		c.record = &record
	}
	return c
}

func (a *appendRequest) namespace() countersign.Namespace {
	if name, ok := a.Sequence(); ok {
		return name.Namespace
	}
	return a.record.Namespace
}

var moveSequence = table.Setting(&schema.SequenceTable.Table, "next")

// An appendBatch holds the append requests of one transaction. They are checked one after another, and written
// together.
type appendBatch struct {
	rows      *txn.RowCache
	keyMaker  txn.KeyMaker
	appends   []*appendRequest
	found     receiptrules.Found
	sequences map[eventlog.Sequence]*openSequence
	// order lists the batch's event sequences, in the order in which its requests first name them.
	order []*openSequence
}

// An openSequence is the in-memory state of one event sequence while a batch appends to it.
type openSequence struct {
	touches []eventrules.Touch
	// touch says which stored data to read before checking the batch's appends to this sequence for conflicts. It
	// covers the unique constraints and optimistic concurrency checks of all those appends.
	touch   eventrules.Touch
	key     int64
	slice   eventrules.Slice
	changed time.Time // when the event types or constraints that apply to this sequence were last redefined
	// claimed is set once the stored unique-constraint entries that the new events could conflict with have been read.
	claimed bool
}

// executeAppends returns the transaction body that writes a batch of requests to append events. Some databases need
// several transactions to delete a namespace (a group of event sequences). On those, the body refuses appends to a
// namespace that is only partly deleted.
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
		if reserved { // another transaction may have created a missing sequence before we locked its name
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

// readSequences locks and reads the rows of the event sequences that the batch appends to. The same database call also
// reads:
//
//   - the current versions of the event type and constraint definitions;
//   - the records that show whether a request is a duplicate;
//   - the unique-constraint entries that the new events could conflict with, but only for sequences whose row key is
//     cached.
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

// reserveMissing keeps other transactions from creating the event sequences that the batch needs and that don't exist
// yet. They have no row to lock, so it takes an advisory lock on each name. It reports whether any sequence was
// missing.
func (b *appendBatch) reserveMissing(ctx context.Context, tx driver.Tx) (reserved bool, err error) {
	var missing []string
	for _, s := range b.order {
		if !s.slice.Exists {
			missing = append(missing, b.reservation(s.touch.Sequence))
		}
	}
	slices.Sort(missing) // a fixed lock order avoids deadlocks between transactions
	for _, name := range missing {
		if err := tx.Reserve(ctx, name); err != nil {
			return false, err
		}
	}
	return len(missing) > 0, nil
}

// reservation returns the name to lock for an event sequence that has no row yet.
func (b *appendBatch) reservation(s eventlog.Sequence) string {
	if !b.keyMaker.HasPartitions() {
		return "sequence\x00" + notice(s)
	}
	return "sequence\x00" + txn.NamespacePartition(s.Namespace) + "\x00" + s.Name
}

// readRecords reads the stored data that the batch's new events could conflict with. That is the unique-constraint
// entries that are not loaded yet, and one event number for each optimistic concurrency check. Such a check has an
// event filter, and needs the number of the newest event that matches it.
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

// write stores the results of the batch's accepted appends, and notifies the readers of the sequences with new events.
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

package owners

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	ownerrules "github.com/countersign/countersign/durable/rules"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/events"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/store/internal/group"
)

var (
	historyAfter    = schema.HistoryTable.Query("owner_key", "position").Confirmed()
	snapshotOf      = schema.SnapshotTable.Query("owner_key", "").Confirmed()
	inboxOf         = schema.InboxTable.Query("owner_key", "").Confirmed()
	effectToReceive = schema.EffectByID.Show("owner_key effect_id accepted_at kind receipt_id") // without its payload
	outboxOf        = schema.OutboxTable.Query("owner_key", "").Confirmed()
	pendingAfter    = schema.OutboxTable.Query("owner_key phase", "accepted_at effect_id").With(func(q *driver.Query) { q.Merged = true })

	historyPage = historyAfter.Show("position schema_version codec_version bytes").With(func(q *driver.Query) { q.MaxBytes = durable.MaxPageBytes }).Confirmed()
	pendingPage = pendingAfter.Show("effect_id accepted_at kind not_before schema_version codec_version bytes").With(func(q *driver.Query) { q.MaxBytes = durable.MaxPageBytes }).Confirmed()

	moveOwner     = schema.OwnerTable.Setting("position fence moved")
	advanceOwner  = schema.OwnerTable.Setting("position fence") // writes to no index
	republish     = schema.InboxTable.Setting("published_at")
	receiveEffect = schema.OutboxTable.Setting("phase accepted_at receipt_id")
)

// Owners implements [durable.Store].
type Owners struct {
	db         driver.Driver
	rows       *txn.RowCache
	batcher    *txn.Batcher[*ownerRequest]
	settlement *countersign.Settlement // of a transaction, or nil
	changed    func(notice string)     // called after a change
	telemetry  countersign.Telemetry   // or nil
	maxDeletes int                     // see [Options]
}

// New returns the owners of a handle.
func New(h *txn.Handle) *Owners {
	return &Owners{
		db:         h.DB,
		rows:       h.Rows,
		batcher:    txn.NewOptimisticBatcher(h, executeOwners(h.Rows)),
		settlement: h.Settlement,
		changed:    h.Changed,
		telemetry:  h.Telemetry,
		maxDeletes: h.MaxDeletes,
	}
}

func (o *Owners) write(ctx context.Context, r *ownerRequest) error {
	if o == nil {
		return store.ErrClosed
	}
	return o.batcher.Execute(ctx, r)
}

// An ownerRequest is one write of an owner, on its way to a group.
type ownerRequest struct {
	group.Ticket
	op    string // as in [durable.UnknownOutcomeError]
	touch ownerrules.Touch
	size  int // in bytes, about
	trace string
	rule  func(ownerrules.Slice) (ownerrules.Plan, error)

	// The verdict: what the rule said, or what became of the transaction.
	plan  ownerrules.Plan
	err   error
	moves bool // the owner must be listed in the feed
}

// Bytes implements [group.Member].
func (r *ownerRequest) Bytes() int { return r.size }

func (r *ownerRequest) LockName() string { return r.touch.Owner }

// Verdict implements [group.Member].
func (r *ownerRequest) Verdict() error { return r.err }

// decide asks the rule about the slice, and lets the slice show what the plan
// will write, so that the next request sees it.
func (r *ownerRequest) decide(s *ownerrules.Slice) {
	r.plan, r.err = r.rule(*s)
	if r.err == nil {
		s.Apply(r.plan)
	}
}

// Writes reports whether the verdict is a plan that writes something.
func (r *ownerRequest) Writes() bool { return r.err == nil && r.plan.Writes }

// Fail makes err the verdict.
func (r *ownerRequest) Fail(err error) { r.plan, r.err = ownerrules.Plan{}, err }

// UnknownOutcome implements [group.Member].
func (r *ownerRequest) UnknownOutcome(err error) error {
	return &durable.UnknownOutcomeError{Op: r.op, Owner: r.touch.Owner, Err: err}
}

// head returns the owner's head after a request that did not fail.
func (r *ownerRequest) head(err error) durable.Head {
	if err != nil { // then a group may still work on the request
		return durable.Head{}
	}
	return r.plan.Head
}

// An ownerBatch is requests that are decided one after another and written together.
type ownerBatch struct {
	rows     *txn.RowCache
	requests []*ownerRequest
	owners   map[string]*openOwner // by id
	order    []*openOwner          // by their first requests
}

// An openOwner is an owner that requests are about to change.
type openOwner struct {
	schema.OwnerRow // as it was read; before that, only the id and the key that this process remembers
	slice           ownerrules.Slice
	unread          bool            // the key is known, and the records under it were not read yet
	snapshot        *durable.Record // the last one that a request writes
}

func executeOwners(known *txn.RowCache) txn.ExecuteFunc[*ownerRequest] {
	return func(ctx context.Context, tx driver.Tx, requests []*ownerRequest) error {
		b := &ownerBatch{rows: known, requests: requests}
		if err := b.read(ctx, tx); err != nil {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		for _, r := range requests {
			s := &b.owners[r.touch.Owner].slice
			s.Now = now
			r.decide(s)
		}
		if err := b.write(ctx, tx, now); err != nil {
			return err
		}
		return b.routeAfterReceipts(ctx, tx)
	}
}

// read locks the owners, and reads the records that the requests touch. It needs a second call
// for those of owners whose key it did not know.
func (b *ownerBatch) read(ctx context.Context, tx driver.Tx) error {
	b.owners = make(map[string]*openOwner, len(b.requests))
	locked := schema.LockOwner.Find()
	for _, r := range b.requests {
		if id := r.touch.Owner; b.owners[id] == nil {
			o := &openOwner{OwnerRow: schema.OwnerRow{ID: id}}
			o.Key, o.unread = txn.RecallKey(b.rows, schema.LockOwner, o.OwnerRow)
			b.owners[id], b.order = o, append(b.order, o)
			locked.Add(o.OwnerRow)
		}
	}
	records := b.touched()
	if err := tx.Read(ctx, records.reads(&locked.Read)...); err != nil {
		return err
	}
	for row := range locked.Each {
		head, err := row.Head()
		if err != nil {
			return err
		}
		o := b.owners[row.ID]
		o.slice.Head, o.OwnerRow, o.unread = &head, row, o.Key != row.Key
	}
	b.take(records)
	if records = b.touched(); records != nil {
		if err := tx.Read(ctx, records.reads()...); err != nil {
			return err
		}
		b.take(records)
	}
	return b.readClosings(ctx, tx)
}

// ownerRecords are the look-ups of records that requests touch.
type ownerRecords struct {
	inbox             *table.Read[schema.InboxRow]
	effects, received *table.Read[schema.EffectRow]
	receipts          *table.Read[schema.ReceiptRow]
}

func (r *ownerRecords) reads(others ...*driver.Read) []*driver.Read {
	if r == nil {
		return others
	}
	return append(others, &r.inbox.Read, &r.effects.Read, &r.received.Read, &r.receipts.Read)
}

// touched returns the look-ups for the owners whose records are unread, or nil if there are none.
func (b *ownerBatch) touched() (records *ownerRecords) {
	for _, r := range b.requests {
		o := b.owners[r.touch.Owner]
		if !o.unread {
			continue
		}
		if records == nil {
			records = &ownerRecords{schema.InboxByID.Find(), schema.EffectByID.Find(), effectToReceive.Find(), schema.ReceiptByID.Find()}
		}
		key := o.Key
		for _, id := range r.touch.Inbox {
			records.inbox.Add(schema.InboxRow{Owner: key, InboxRecord: durable.InboxRecord{ID: id}})
		}
		effects := records.effects
		if len(r.touch.Inbox) == 0 { // only a commit compares payloads
			effects = records.received
		}
		for _, id := range r.touch.Effects {
			effects.Add(schema.EffectRow{Owner: key, Effect: durable.Effect{ID: id}})
		}
		for _, id := range r.touch.Receipts {
			records.receipts.Add(schema.ReceiptRow{Owner: key, Receipt: durable.Receipt{ID: id}})
		}
	}
	for _, o := range b.order {
		o.unread = false
	}
	return records
}

// take puts what was found into the slices.
func (b *ownerBatch) take(records *ownerRecords) {
	if records == nil {
		return
	}
	byKey := map[int64]*ownerrules.Slice{}
	for _, o := range b.order {
		if o.Closed != schema.OwnerErased { // what an unfinished erasure has left does not count
			byKey[o.Key] = &o.slice
		}
	}
	for row := range records.inbox.Each {
		if s := byKey[row.Owner]; s != nil { // else the owner has another key now
			txn.Put(&s.Inbox, row.ID, row.InboxRecord)
		}
	}
	for _, row := range append(records.received.Rows(), records.effects.Rows()...) { // whole rows replace others
		if s := byKey[row.Owner]; s != nil {
			if txn.Put(&s.Effects, row.ID, row.Effect); row.ReceiptID != "" {
				txn.Put(&s.ReceiptOf, row.ID, row.ReceiptID)
			}
		}
	}
	for row := range records.receipts.Each {
		if s := byKey[row.Owner]; s != nil {
			txn.Put(&s.Receipts, row.ID, row.Receipt)
		}
	}
}

// write writes the plans of all requests that were not refused.
func (b *ownerBatch) write(ctx context.Context, tx driver.Tx, now time.Time) error {
	writes := b.headWrites(tx, now)
	history, inbox := schema.HistoryTable.Insert(), schema.InboxTable.Insert()
	outbox, received, receipts := schema.OutboxTable.Insert(), schema.OutboxTable.Update(receiveEffect), schema.ReceiptTable.Insert()
	marks, latest := schema.MarkTable.Put(), schema.LatestTable.Put()

	newReceipts := map[schema.EffectKey]string{} // ids of receipts, by effect
	for _, r := range b.requests {
		for _, receipt := range r.plan.Receipts {
			newReceipts[schema.EffectKey{Owner: b.owners[r.touch.Owner].Key, ID: receipt.EffectID}] = receipt.ID
		}
	}
	for _, r := range b.requests {
		if !r.Writes() {
			continue
		}
		key := b.owners[r.touch.Owner].Key
		for _, e := range r.plan.Events {
			history.Add(schema.RecordRow{Owner: key, Record: e, CommittedAt: now})
		}
		if r.plan.Inbox != nil {
			inbox.Add(schema.InboxRow{Owner: key, InboxRecord: *r.plan.Inbox, CommittedAt: now})
		}
		var added []schema.EffectRow
		for _, e := range r.plan.Effects {
			row := schema.NewEffectRow(key, e, newReceipts[schema.EffectKey{Owner: key, ID: e.ID}], now)
			row.Trace = r.trace
			added = append(added, row)
			outbox.Add(added[len(added)-1])
			delete(newReceipts, schema.EffectKey{Owner: key, ID: e.ID})
		}
		for _, m := range marksFor(key, added, now) {
			marks.Add(m)
			tx.Notify(effectsNotice)
		}
		for _, l := range r.plan.Latest {
			latest.Add(schema.LatestRow{Owner: key, LatestValue: l, CommittedAt: now})
		}
		for _, rc := range r.plan.Receipts {
			receipts.Add(schema.ReceiptRow{Owner: key, Receipt: rc, CommittedAt: now})
		}
	}
	for _, o := range b.order {
		for id, e := range o.slice.Effects { // those that were in the outbox before
			if receipt := newReceipts[schema.EffectKey{Owner: o.Key, ID: id}]; receipt != "" {
				received.Add(schema.EffectRow{Owner: o.Key, Effect: e, ReceiptID: receipt})
			}
		}
	}
	writes = append(writes, history.Write, inbox.Write, outbox.Write, received.Write, receipts.Write, latest.Write, marks.Write)
	return tx.Write(ctx, append(writes, b.republishedWrites()...)...)
}

// republishedWrites returns the writes for the inbox records whose messages were published again.
func (b *ownerBatch) republishedWrites() []driver.Write {
	var rows []schema.InboxRow
	for _, r := range b.requests {
		record := r.plan.Republished
		if record == nil {
			continue
		}
		o := b.owners[r.touch.Owner]
		if record.PublishedAt.Equal(o.slice.Inbox[record.ID].PublishedAt) { // else a later request has a later time
			rows = append(rows, schema.InboxRow{Owner: o.Key, InboxRecord: *record})
		}
	}
	if rows == nil {
		return nil
	}
	return []driver.Write{schema.InboxTable.Update(republish).With(rows).Write}
}

// headWrites returns the writes for where the requests leave the owners: their rows and their
// snapshots. New owners get their keys.
func (b *ownerBatch) headWrites(tx driver.Tx, now time.Time) []driver.Write {
	for _, r := range b.requests {
		if o := b.owners[r.touch.Owner]; r.Writes() {
			o.snapshot = cmp.Or(r.plan.Snapshot, o.snapshot)
			r.moves = o.Moved == 0 && r.plan.Head.Position != o.Position
		}
	}
	created, snapshots := schema.OwnerTable.Insert(), schema.SnapshotTable.Put()
	moved, advanced := schema.OwnerTable.Update(moveOwner), schema.OwnerTable.Update(advanceOwner)
	for _, o := range b.order {
		head := o.slice.Head
		if head == nil {
			continue
		}
		row := o.OwnerRow
		row.Mode, row.Position, row.Fence = int64(slices.Index(schema.Modes, head.Mode)), head.Position, head.Fence
		if row.Position != o.Position && o.Moved == 0 {
			row.Moved = 1
			tx.Notify(events.FeedNotice)
		}
		switch {
		case o.Mode == 0: // there was no row
			o.Key = txn.NewKey(now)
			row.Key = o.Key
			created.Add(row)
		case row.Moved != o.Moved:
			moved.Add(row)
		case row != o.OwnerRow: // else it is only locked
			advanced.Add(row)
		}
		if o.snapshot != nil {
			snapshots.Add(schema.RecordRow{Owner: o.Key, Record: *o.snapshot, CommittedAt: now})
		}
	}
	return []driver.Write{created.Write, moved.Write, advanced.Write, snapshots.Write}
}

// view reads an owner's row, and in the same state of the database what belongs to its key.
func (o *Owners) view(ctx context.Context, owner string, belonging func(key int64) []*driver.Read) (durable.Head, error) {
	if o == nil {
		return durable.Head{}, store.ErrClosed
	}
	key, known := txn.RecallKey(o.rows, schema.LockOwner, schema.OwnerRow{ID: owner})
	for {
		root := schema.OwnerByID.Find(schema.OwnerRow{ID: owner})
		reads := []*driver.Read{&root.Read}
		if known {
			reads = append(reads, belonging(key)...)
		}
		if err := o.db.Read(ctx, reads...); err != nil {
			return durable.Head{}, err
		}
		found := root.Rows()
		if len(found) == 0 {
			return durable.Head{}, &durable.UnknownOwnerError{Owner: owner}
		}
		if known && found[0].Key == key {
			if found[0].Closed == schema.OwnerErased {
				hideErased(reads[1:])
			}
			return found[0].Head()
		}
		txn.Remember(o.rows, root)
		key, known = found[0].Key, true
	}
}

// LoadOwner implements [durable.Store].
func (o *Owners) LoadOwner(ctx context.Context, req durable.LoadOwner) (durable.Image, error) {
	if err := req.Check(); err != nil {
		return durable.Image{}, err
	}
	var history, snapshot *table.Read[schema.RecordRow]
	var inbox *table.Read[schema.InboxRow]
	var outbox, pending *table.Read[schema.EffectRow]
	var receipts *table.Read[schema.ReceiptRow]
	head, err := o.view(ctx, req.Owner, func(key int64) []*driver.Read {
		history, snapshot, pending = historyAfter.Find(), snapshotOf.Find(), pendingAfter.Find()
		inbox, outbox, receipts = inboxOf.Find(), outboxOf.Find(), schema.ReceiptsOf.Find()
		if p := req.Parts; p == nil {
			history.Add(schema.RecordRow{Owner: key})
			snapshot.Add(schema.RecordRow{Owner: key})
			inbox.Add(schema.InboxRow{Owner: key})
			outbox.Add(schema.EffectRow{Owner: key})
			receipts.Add(schema.ReceiptRow{Owner: key})
			addPending(pending, schema.EffectRow{Owner: key})
		} else {
			history, pending = historyPage.Find(), pendingPage.Find()
			if p.State { // an owner has a history or a snapshot
				snapshot.Add(schema.RecordRow{Owner: key})
				history.Add(schema.RecordRow{Owner: key, Record: durable.Record{Position: p.StateAfter}})
				history.Limit = cmp.Or(p.HistoryLimit, durable.DefaultPageLimit)
			}
			if p.Pending {
				addPending(pending, schema.EffectRow{Owner: key})
				pending.Limit = cmp.Or(p.PendingLimit, durable.DefaultPageLimit)
			}
			inbox, receipts = schema.InboxByID.Find(), schema.ReceiptByID.Find()
			for _, id := range slices.Compact(slices.Sorted(slices.Values(p.Inbox))) {
				inbox.Add(schema.InboxRow{Owner: key, InboxRecord: durable.InboxRecord{ID: id}})
			}
			for _, id := range slices.Compact(slices.Sorted(slices.Values(p.Receipts))) {
				receipts.Add(schema.ReceiptRow{Owner: key, Receipt: durable.Receipt{ID: id}})
			}
		}
		return []*driver.Read{&history.Read, &snapshot.Read, &inbox.Read, &outbox.Read, &receipts.Read, &pending.Read}
	})
	if err != nil {
		return durable.Image{}, err
	}
	img := durable.Image{Head: head, Partial: req.Parts != nil, History: records(history), Outbox: effects(outbox), Pending: effects(pending)}
	for row := range snapshot.Each {
		if req.Parts == nil || row.Position > req.Parts.StateAfter {
			img.Snapshot = &row.Record
		}
	}
	for row := range inbox.Each {
		img.Inbox = append(img.Inbox, row.InboxRecord)
	}
	for row := range receipts.Each {
		img.Receipts = append(img.Receipts, row.Receipt)
	}
	return img, nil
}

func records(r *table.Read[schema.RecordRow]) (all []durable.Record) {
	all = slices.Grow(all, r.Found.Len())
	for row := range r.Each {
		all = append(all, row.Record)
	}
	return all
}

func effects(r *table.Read[schema.EffectRow]) (all []durable.Effect) {
	all = slices.Grow(all, r.Found.Len())
	for row := range r.Each {
		all = append(all, row.Effect)
	}
	return all
}

// addPending adds the look-ups for pending effects after a place.
func addPending(r *table.Read[schema.EffectRow], after schema.EffectRow) {
	for _, after.Phase = range []schema.EffectPhase{schema.EffectQueued, schema.EffectDelayed, schema.EffectParked} {
		r.Add(after)
	}
}

// ReadHistory implements [durable.Store].
func (o *Owners) ReadHistory(ctx context.Context, req durable.ReadHistory) ([]durable.Record, error) {
	if err := req.Check(); err != nil {
		return nil, err
	}
	var page *table.Read[schema.RecordRow]
	_, err := o.view(ctx, req.Owner, func(key int64) []*driver.Read {
		page = historyPage.Find(schema.RecordRow{Owner: key, Record: durable.Record{Position: req.After}})
		page.Limit = cmp.Or(req.Limit, durable.DefaultPageLimit)
		return []*driver.Read{&page.Read}
	})
	if err != nil {
		return nil, err
	}
	return records(page), nil
}

// ReadPending implements [durable.Store].
func (o *Owners) ReadPending(ctx context.Context, req durable.ReadPending) ([]durable.Effect, error) {
	if err := req.Check(); err != nil {
		return nil, err
	}
	var page *table.Read[schema.EffectRow]
	_, err := o.view(ctx, req.Owner, func(key int64) []*driver.Read {
		page = pendingPage.Find()
		addPending(page, schema.EffectRow{Owner: key, Effect: durable.Effect{ID: req.AfterID, AcceptedAt: req.AfterAccepted}})
		page.Limit = cmp.Or(req.Limit, durable.DefaultPageLimit)
		return []*driver.Read{&page.Read}
	})
	if err != nil {
		return nil, err
	}
	return effects(page), nil
}

// CreateOwner implements [durable.Store].
func (o *Owners) CreateOwner(ctx context.Context, req durable.CreateOwner) (durable.Head, error) {
	if err := req.Check(); err != nil {
		return durable.Head{}, err
	}
	r := &ownerRequest{op: durable.OpCreateOwner, touch: ownerrules.Touch{Owner: req.Owner}, rule: func(s ownerrules.Slice) (ownerrules.Plan, error) {
		return ownerrules.DecideCreate(s, req)
	}}
	err := o.write(ctx, r)
	return r.head(err), err
}

// CommitOwner implements [durable.Store].
func (o *Owners) CommitOwner(ctx context.Context, c durable.Commit) (res durable.Committed, err error) {
	if err := c.Check(); err != nil {
		return durable.Committed{}, err
	}
	if o != nil && o.telemetry != nil {
		var end func(bool, error)
		ctx, end = telemetry.Begin(ctx, o.telemetry, countersign.Operation{Name: countersign.CommitOwner, ID: c.Owner})
		defer func() { end(res.Duplicate, err) }()
	}
	if ctx != nil && ctx.Done() != nil {
		c = c.Clone() // the caller may be gone while the group is written
	}
	r := &ownerRequest{op: durable.OpCommit, touch: ownerrules.TouchCommit(c), size: c.Size(), rule: func(s ownerrules.Slice) (ownerrules.Plan, error) {
		return ownerrules.DecideCommit(s, c)
	}}
	if len(c.Effects) > 0 && o != nil {
		r.trace = telemetry.Trace(ctx, o.telemetry)
	}
	if err := o.write(ctx, r); err != nil {
		return durable.Committed{}, err
	}
	if len(r.plan.Effects) > 0 || len(r.plan.Receipts) > 0 {
		o.changed(effectsNotice)
	}
	if r.moves {
		o.changed(events.FeedNotice)
	}
	return durable.Committed{Through: r.plan.Through, Duplicate: r.plan.Duplicate, Settlement: o.settlement}, nil
}

// AdvanceFence implements [durable.Store].
func (o *Owners) AdvanceFence(ctx context.Context, req durable.AdvanceFence) (durable.Head, error) {
	if err := req.Check(); err != nil {
		return durable.Head{}, err
	}
	r := &ownerRequest{op: durable.OpAdvanceFence, touch: ownerrules.Touch{Owner: req.Owner}, rule: func(s ownerrules.Slice) (ownerrules.Plan, error) {
		return ownerrules.DecideFence(s, req)
	}}
	err := o.write(ctx, r)
	return r.head(err), err
}

// RecordReceipt implements [durable.Store].
func (o *Owners) RecordReceipt(ctx context.Context, req durable.RecordReceipt) (durable.ReceiptRecorded, error) {
	if err := req.Check(); err != nil {
		return durable.ReceiptRecorded{}, err
	}
	if ctx != nil && ctx.Done() != nil {
		req.Receipt.Payload = req.Receipt.Payload.Clone()
	}
	r := &ownerRequest{op: durable.OpRecordReceipt, touch: ownerrules.TouchReceipt(req), size: len(req.Receipt.Payload.Bytes), rule: func(s ownerrules.Slice) (ownerrules.Plan, error) {
		return ownerrules.DecideReceipt(s, req)
	}}
	if err := o.write(ctx, r); err != nil {
		return durable.ReceiptRecorded{}, err
	}
	o.changed(effectsNotice) // the effect behind this one may be for another relay
	return durable.ReceiptRecorded{RecordedAt: r.plan.Through, Fence: r.plan.Fence, Duplicate: r.plan.Duplicate, Settlement: o.settlement}, nil
}

// LockFree locks the owners with these keys, except for those that a transaction holds: they are left for the next pass.
func LockFree(ctx context.Context, tx driver.Tx, keys func(yield func(int64) bool)) (map[int64]schema.OwnerRow, error) {
	read, asked := ownerIfNotHeld.Find(), map[int64]bool{}
	for key := range keys {
		if !asked[key] {
			asked[key] = true
			read.Add(schema.OwnerRow{Key: key})
		}
	}
	if err := tx.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	owners := map[int64]schema.OwnerRow{}
	for row := range read.Each {
		owners[row.Key] = row
	}
	return owners, nil
}

package engine

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	ownerrules "github.com/countersign/countersign/durable/rules"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/group"
)

// The rows of an owner begin with its key, which never changes and is shorter than its id. They
// have the store's time of their commit, which no rule reads.
type (
	ownerRow struct {
		Key      int64
		ID       string
		Mode     int64 // see modes
		Position uint64
		Fence    uint64

		Moved  int64  // 1 if it has moved since it was listed in the feed, else 0
		Number int64  // in the feed, plus one; 0 if it was not listed yet
		Listed uint64 // its position when it was listed

		Closed        int64     // see closed and erased
		PrunedThrough time.Time // see [durable.Head]
	}
	recordRow struct {
		Owner int64
		durable.Record
		CommittedAt time.Time
	}
	inboxRow struct {
		Owner int64
		durable.InboxRecord
		CommittedAt time.Time
	}
	effectRow struct {
		Owner int64
		durable.Effect
		phase       effectPhase
		ReceiptID   string // "" while the effect is pending
		CommittedAt time.Time
		Trace       string // of the commit: see [countersign.Telemetry]
	}
	receiptRow struct {
		Owner int64
		durable.Receipt
		CommittedAt time.Time
	}
	effectPhase int64

	// An effectKey names an effect among those of all owners.
	effectKey struct {
		owner int64
		id    string
	}
)

// The phases of an effect. One with a receipt has none.
const (
	effectQueued  effectPhase = 1 // a relay publishes it when it is the first one of its owner
	effectDelayed effectPhase = 2 // its time has not come
	effectParked  effectPhase = 3 // an operator must decide
)

var (
	ownerTable = newTable("owners", func(r *ownerRow) []tableColumn {
		return []tableColumn{
			keyColumn("owner_key", &r.Key),
			requiredColumn("owner_id", &r.ID),
			requiredColumn("mode", &r.Mode),
			requiredColumn("position", &r.Position),
			requiredColumn("fence", &r.Fence),
			optionalColumn("moved", &r.Moved),
			optionalColumn("number", &r.Number),
			requiredColumn("listed", &r.Listed),
			optionalColumn("closed", &r.Closed),
			optionalColumn("pruned_through", &r.PrunedThrough),
		}
	},
		index{name: "owners_id", columns: "owner_id", unique: true},
		index{name: "owners_moved", columns: "moved owner_key"},
		index{name: "owners_listed", columns: "number owner_key"})
	historyTable = newTable("history", func(r *recordRow) []tableColumn {
		return []tableColumn{
			keyColumn("owner_key", &r.Owner),
			keyColumn("position", &r.Position),
			requiredColumn("schema_version", &r.Payload.SchemaVersion),
			requiredColumn("codec_version", &r.Payload.CodecVersion),
			requiredColumn("bytes", &r.Payload.Bytes),
			requiredColumn("committed_at", &r.CommittedAt),
		}
	})
	snapshotTable = newTable("snapshots", func(r *recordRow) []tableColumn {
		return []tableColumn{
			keyColumn("owner_key", &r.Owner),
			requiredColumn("position", &r.Position),
			requiredColumn("schema_version", &r.Payload.SchemaVersion),
			requiredColumn("codec_version", &r.Payload.CodecVersion),
			requiredColumn("bytes", &r.Payload.Bytes),
			requiredColumn("committed_at", &r.CommittedAt),
		}
	})
	inboxTable = newTable("inbox", func(r *inboxRow) []tableColumn {
		return []tableColumn{
			keyColumn("owner_key", &r.Owner),
			keyColumn("inbox_id", &r.ID),
			requiredColumn("fingerprint", &r.Fingerprint),
			requiredColumn("committed_through", &r.CommittedThrough),
			requiredColumn("committed_at", &r.CommittedAt),
			optionalColumn("published_at", &r.PublishedAt),
		}
	})
	outboxTable = newTable("outbox", func(r *effectRow) []tableColumn {
		return []tableColumn{
			keyColumn("owner_key", &r.Owner),
			keyColumn("effect_id", &r.ID),
			requiredColumn("accepted_at", &r.AcceptedAt),
			requiredColumn("kind", &r.Kind),
			optionalColumn("not_before", &r.NotBefore),
			requiredColumn("schema_version", &r.Payload.SchemaVersion),
			requiredColumn("codec_version", &r.Payload.CodecVersion),
			requiredColumn("bytes", &r.Payload.Bytes),
			optionalColumn("phase", (*int64)(&r.phase)),
			optionalColumn("receipt_id", &r.ReceiptID),
			requiredColumn("committed_at", &r.CommittedAt),
			optionalColumn("trace", &r.Trace),
		}
	},
		index{name: "outbox_pending", columns: "owner_key phase accepted_at effect_id"})
	receiptTable = newTable("receipts", func(r *receiptRow) []tableColumn {
		return []tableColumn{
			keyColumn("owner_key", &r.Owner),
			keyColumn("receipt_id", &r.ID),
			requiredColumn("effect_id", &r.EffectID),
			requiredColumn("outcome", (*string)(&r.Outcome)),
			requiredColumn("recorded_at", &r.RecordedAt),
			requiredColumn("fence", &r.Fence),
			requiredColumn("schema_version", &r.Payload.SchemaVersion),
			requiredColumn("codec_version", &r.Payload.CodecVersion),
			requiredColumn("bytes", &r.Payload.Bytes),
			requiredColumn("committed_at", &r.CommittedAt),
		}
	})

	ownerByID       = ownerTable.query("owner_id", "")
	lockOwner       = ownerByID.locked()
	historyAfter    = historyTable.query("owner_key", "position").confirmed()
	snapshotOf      = snapshotTable.query("owner_key", "").confirmed()
	inboxByID       = inboxTable.query("owner_key inbox_id", "").confirmed()
	inboxOf         = inboxTable.query("owner_key", "").confirmed()
	effectByID      = outboxTable.query("owner_key effect_id", "")
	effectToReceive = effectByID.show("owner_key effect_id accepted_at kind receipt_id") // without its payload
	outboxOf        = outboxTable.query("owner_key", "").confirmed()
	pendingAfter    = outboxTable.query("owner_key phase", "accepted_at effect_id").with(func(q *driver.Query) { q.Merged = true })
	receiptByID     = receiptTable.query("owner_key receipt_id", "").confirmed()
	receiptsOf      = receiptTable.query("owner_key", "").confirmed()

	historyPage = historyAfter.show("position schema_version codec_version bytes").with(func(q *driver.Query) { q.MaxBytes = durable.MaxPageBytes }).confirmed()
	pendingPage = pendingAfter.show("effect_id accepted_at kind not_before schema_version codec_version bytes").with(func(q *driver.Query) { q.MaxBytes = durable.MaxPageBytes }).confirmed()

	moveOwner     = ownerTable.setting("position fence moved")
	advanceOwner  = ownerTable.setting("position fence") // writes to no index
	republish     = inboxTable.setting("published_at")
	receiveEffect = outboxTable.setting("phase accepted_at receipt_id")
)

var modes = []durable.Mode{1: durable.EventHistory, 2: durable.Snapshot}

func (r ownerRow) head() (durable.Head, error) {
	h := durable.Head{Owner: r.ID, Position: r.Position, Fence: r.Fence, Closed: r.Closed >= closed, Erased: r.Closed == erased, PrunedThrough: r.PrunedThrough}
	if r.Mode < 1 || r.Mode >= int64(len(modes)) {
		return h, &store.UnusableError{Reason: fmt.Sprintf("owner %q has the unknown mode %d", r.ID, r.Mode)}
	}
	h.Mode = modes[r.Mode]
	return h, nil
}

// Owners implements [durable.Store].
type Owners struct {
	db         driver.Driver
	roots      *roots
	line       *line[*ownerRequest]
	settlement *countersign.Settlement // of a transaction, or nil
	changed    func(notice string)     // called after a change
	telemetry  countersign.Telemetry   // or nil
	maxDeletes int                     // see [Options]
}

// newOwners returns the owners of a handle.
func newOwners(h *handle) *Owners {
	return &Owners{
		db:         h.DB,
		roots:      h.Rows,
		line:       newOptimisticLine(h, carryOutOwners(h.Rows)),
		settlement: h.Settlement,
		changed:    h.Changed,
		telemetry:  h.Telemetry,
		maxDeletes: h.MaxDeletes,
	}
}

var _ durable.Store = (*Owners)(nil)

func (o *Owners) write(ctx context.Context, r *ownerRequest) error {
	if o == nil {
		return store.ErrClosed
	}
	return o.line.do(ctx, r)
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

func (r *ownerRequest) place() string { return r.touch.Owner }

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
	roots    *roots
	requests []*ownerRequest
	owners   map[string]*openOwner // by id
	order    []*openOwner          // by their first requests
}

// An openOwner is an owner that requests are about to change.
type openOwner struct {
	ownerRow // as it was read; before that, only the id and the key that this process remembers
	slice    ownerrules.Slice
	unread   bool            // the key is known, and the records under it were not read yet
	snapshot *durable.Record // the last one that a request writes
}

func carryOutOwners(known *roots) executeFunc[*ownerRequest] {
	return func(ctx context.Context, tx driver.Tx, requests []*ownerRequest) error {
		b := &ownerBatch{roots: known, requests: requests}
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
	locked := lockOwner.find()
	for _, r := range b.requests {
		if id := r.touch.Owner; b.owners[id] == nil {
			o := &openOwner{ownerRow: ownerRow{ID: id}}
			o.Key, o.unread = recallKey(b.roots, lockOwner, o.ownerRow)
			b.owners[id], b.order = o, append(b.order, o)
			locked.add(o.ownerRow)
		}
	}
	records := b.touched()
	if err := tx.Read(ctx, records.reads(&locked.Read)...); err != nil {
		return err
	}
	for row := range locked.each {
		head, err := row.head()
		if err != nil {
			return err
		}
		o := b.owners[row.ID]
		o.slice.Head, o.ownerRow, o.unread = &head, row, o.Key != row.Key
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
	inbox             *reading[inboxRow]
	effects, received *reading[effectRow]
	receipts          *reading[receiptRow]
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
			records = &ownerRecords{inboxByID.find(), effectByID.find(), effectToReceive.find(), receiptByID.find()}
		}
		key := o.Key
		for _, id := range r.touch.Inbox {
			records.inbox.add(inboxRow{Owner: key, InboxRecord: durable.InboxRecord{ID: id}})
		}
		effects := records.effects
		if len(r.touch.Inbox) == 0 { // only a commit compares payloads
			effects = records.received
		}
		for _, id := range r.touch.Effects {
			effects.add(effectRow{Owner: key, Effect: durable.Effect{ID: id}})
		}
		for _, id := range r.touch.Receipts {
			records.receipts.add(receiptRow{Owner: key, Receipt: durable.Receipt{ID: id}})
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
		if o.Closed != erased { // what an unfinished erasure has left does not count
			byKey[o.Key] = &o.slice
		}
	}
	for row := range records.inbox.each {
		if s := byKey[row.Owner]; s != nil { // else the owner has another key now
			put(&s.Inbox, row.ID, row.InboxRecord)
		}
	}
	for _, row := range append(records.received.rows(), records.effects.rows()...) { // whole rows replace others
		if s := byKey[row.Owner]; s != nil {
			if put(&s.Effects, row.ID, row.Effect); row.ReceiptID != "" {
				put(&s.ReceiptOf, row.ID, row.ReceiptID)
			}
		}
	}
	for row := range records.receipts.each {
		if s := byKey[row.Owner]; s != nil {
			put(&s.Receipts, row.ID, row.Receipt)
		}
	}
}

func put[K comparable, V any](m *map[K]V, id K, v V) {
	if *m == nil {
		*m = map[K]V{}
	}
	(*m)[id] = v
}

// write writes the plans of all requests that were not refused.
func (b *ownerBatch) write(ctx context.Context, tx driver.Tx, now time.Time) error {
	writes := b.headWrites(tx, now)
	history, inbox := historyTable.insert(), inboxTable.insert()
	outbox, received, receipts := outboxTable.insert(), outboxTable.write(receiveEffect), receiptTable.insert()
	marks, latest := markTable.put(), latestTable.put()

	newReceipts := map[effectKey]string{} // ids of receipts, by effect
	for _, r := range b.requests {
		for _, receipt := range r.plan.Receipts {
			newReceipts[effectKey{b.owners[r.touch.Owner].Key, receipt.EffectID}] = receipt.ID
		}
	}
	for _, r := range b.requests {
		if !r.Writes() {
			continue
		}
		key := b.owners[r.touch.Owner].Key
		for _, e := range r.plan.Events {
			history.add(recordRow{key, e, now})
		}
		if r.plan.Inbox != nil {
			inbox.add(inboxRow{key, *r.plan.Inbox, now})
		}
		var added []effectRow
		for _, e := range r.plan.Effects {
			row := newEffectRow(key, e, newReceipts[effectKey{key, e.ID}], now)
			row.Trace = r.trace
			added = append(added, row)
			outbox.add(added[len(added)-1])
			delete(newReceipts, effectKey{key, e.ID})
		}
		for _, m := range marksFor(key, added, now) {
			marks.add(m)
			tx.Notify(effectsNotice)
		}
		for _, l := range r.plan.Latest {
			latest.add(latestRow{key, l, now})
		}
		for _, rc := range r.plan.Receipts {
			receipts.add(receiptRow{key, rc, now})
		}
	}
	for _, o := range b.order {
		for id, e := range o.slice.Effects { // those that were in the outbox before
			if receipt := newReceipts[effectKey{o.Key, id}]; receipt != "" {
				received.add(effectRow{Owner: o.Key, Effect: e, ReceiptID: receipt})
			}
		}
	}
	writes = append(writes, history.Write, inbox.Write, outbox.Write, received.Write, receipts.Write, latest.Write, marks.Write)
	return tx.Write(ctx, append(writes, b.republishedWrites()...)...)
}

// republishedWrites returns the writes for the inbox records whose messages were published again.
func (b *ownerBatch) republishedWrites() []driver.Write {
	var rows []inboxRow
	for _, r := range b.requests {
		record := r.plan.Republished
		if record == nil {
			continue
		}
		o := b.owners[r.touch.Owner]
		if record.PublishedAt.Equal(o.slice.Inbox[record.ID].PublishedAt) { // else a later request has a later time
			rows = append(rows, inboxRow{Owner: o.Key, InboxRecord: *record})
		}
	}
	if rows == nil {
		return nil
	}
	return []driver.Write{inboxTable.write(republish).with(rows).Write}
}

// newEffectRow returns the row of a new effect.
func newEffectRow(owner int64, e durable.Effect, receipt string, now time.Time) effectRow {
	row := effectRow{Owner: owner, Effect: e, phase: effectQueued, ReceiptID: receipt, CommittedAt: now}
	switch {
	case receipt != "":
		row.phase = 0
	case e.NotBefore.After(now):
		row.phase = effectDelayed
	}
	return row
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
	created, snapshots := ownerTable.insert(), snapshotTable.put()
	moved, advanced := ownerTable.write(moveOwner), ownerTable.write(advanceOwner)
	for _, o := range b.order {
		head := o.slice.Head
		if head == nil {
			continue
		}
		row := o.ownerRow
		row.Mode, row.Position, row.Fence = int64(slices.Index(modes, head.Mode)), head.Position, head.Fence
		if row.Position != o.Position && o.Moved == 0 {
			row.Moved = 1
			tx.Notify(feedNotice)
		}
		switch {
		case o.Mode == 0: // there was no row
			o.Key = newKey(now)
			row.Key = o.Key
			created.add(row)
		case row.Moved != o.Moved:
			moved.add(row)
		case row != o.ownerRow: // else it is only locked
			advanced.add(row)
		}
		if o.snapshot != nil {
			snapshots.add(recordRow{o.Key, *o.snapshot, now})
		}
	}
	return []driver.Write{created.Write, moved.Write, advanced.Write, snapshots.Write}
}

// view reads an owner's row, and in the same state of the database what belongs to its key.
func (o *Owners) view(ctx context.Context, owner string, belonging func(key int64) []*driver.Read) (durable.Head, error) {
	if o == nil {
		return durable.Head{}, store.ErrClosed
	}
	key, known := recallKey(o.roots, lockOwner, ownerRow{ID: owner})
	for {
		root := ownerByID.find(ownerRow{ID: owner})
		reads := []*driver.Read{&root.Read}
		if known {
			reads = append(reads, belonging(key)...)
		}
		if err := o.db.Read(ctx, reads...); err != nil {
			return durable.Head{}, err
		}
		found := root.rows()
		if len(found) == 0 {
			return durable.Head{}, &durable.UnknownOwnerError{Owner: owner}
		}
		if known && found[0].Key == key {
			if found[0].Closed == erased {
				hideErased(reads[1:])
			}
			return found[0].head()
		}
		remember(o.roots, root)
		key, known = found[0].Key, true
	}
}

// LoadOwner implements [durable.Store].
func (o *Owners) LoadOwner(ctx context.Context, req durable.LoadOwner) (durable.Image, error) {
	if err := req.Check(); err != nil {
		return durable.Image{}, err
	}
	var history, snapshot *reading[recordRow]
	var inbox *reading[inboxRow]
	var outbox, pending *reading[effectRow]
	var receipts *reading[receiptRow]
	head, err := o.view(ctx, req.Owner, func(key int64) []*driver.Read {
		history, snapshot, pending = historyAfter.find(), snapshotOf.find(), pendingAfter.find()
		inbox, outbox, receipts = inboxOf.find(), outboxOf.find(), receiptsOf.find()
		if p := req.Parts; p == nil {
			history.add(recordRow{Owner: key})
			snapshot.add(recordRow{Owner: key})
			inbox.add(inboxRow{Owner: key})
			outbox.add(effectRow{Owner: key})
			receipts.add(receiptRow{Owner: key})
			addPending(pending, effectRow{Owner: key})
		} else {
			history, pending = historyPage.find(), pendingPage.find()
			if p.State { // an owner has a history or a snapshot
				snapshot.add(recordRow{Owner: key})
				history.add(recordRow{Owner: key, Record: durable.Record{Position: p.StateAfter}})
				history.Limit = cmp.Or(p.HistoryLimit, durable.DefaultPageLimit)
			}
			if p.Pending {
				addPending(pending, effectRow{Owner: key})
				pending.Limit = cmp.Or(p.PendingLimit, durable.DefaultPageLimit)
			}
			inbox, receipts = inboxByID.find(), receiptByID.find()
			for _, id := range slices.Compact(slices.Sorted(slices.Values(p.Inbox))) {
				inbox.add(inboxRow{Owner: key, InboxRecord: durable.InboxRecord{ID: id}})
			}
			for _, id := range slices.Compact(slices.Sorted(slices.Values(p.Receipts))) {
				receipts.add(receiptRow{Owner: key, Receipt: durable.Receipt{ID: id}})
			}
		}
		return []*driver.Read{&history.Read, &snapshot.Read, &inbox.Read, &outbox.Read, &receipts.Read, &pending.Read}
	})
	if err != nil {
		return durable.Image{}, err
	}
	img := durable.Image{Head: head, Partial: req.Parts != nil, History: records(history), Outbox: effects(outbox), Pending: effects(pending)}
	for row := range snapshot.each {
		if req.Parts == nil || row.Position > req.Parts.StateAfter {
			img.Snapshot = &row.Record
		}
	}
	for row := range inbox.each {
		img.Inbox = append(img.Inbox, row.InboxRecord)
	}
	for row := range receipts.each {
		img.Receipts = append(img.Receipts, row.Receipt)
	}
	return img, nil
}

func records(r *reading[recordRow]) (all []durable.Record) {
	all = slices.Grow(all, r.Found.Len())
	for row := range r.each {
		all = append(all, row.Record)
	}
	return all
}

func effects(r *reading[effectRow]) (all []durable.Effect) {
	all = slices.Grow(all, r.Found.Len())
	for row := range r.each {
		all = append(all, row.Effect)
	}
	return all
}

// addPending adds the look-ups for pending effects after a place.
func addPending(r *reading[effectRow], after effectRow) {
	for _, after.phase = range []effectPhase{effectQueued, effectDelayed, effectParked} {
		r.add(after)
	}
}

// ReadHistory implements [durable.Store].
func (o *Owners) ReadHistory(ctx context.Context, req durable.ReadHistory) ([]durable.Record, error) {
	if err := req.Check(); err != nil {
		return nil, err
	}
	var page *reading[recordRow]
	_, err := o.view(ctx, req.Owner, func(key int64) []*driver.Read {
		page = historyPage.find(recordRow{Owner: key, Record: durable.Record{Position: req.After}})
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
	var page *reading[effectRow]
	_, err := o.view(ctx, req.Owner, func(key int64) []*driver.Read {
		page = pendingPage.find()
		addPending(page, effectRow{Owner: key, Effect: durable.Effect{ID: req.AfterID, AcceptedAt: req.AfterAccepted}})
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
		o.changed(feedNotice)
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

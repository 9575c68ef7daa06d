package mapstore

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/rules"
	"github.com/countersign/countersign/store"
)

var _ store.Store = (*Store)(nil)

// An owner has all records of one durable owner.
type owner struct {
	rules.Slice // its head, inbox, outbox and receipts

	history  []durable.Record
	snapshot *durable.Record
}

// decide asks a rule what a request does to an owner, and stores that.
func decide[R request](ctx context.Context, s *Store, id string, req R, rule func(rules.Slice, R) (rules.Plan, error)) (rules.Plan, error) {
	var plan rules.Plan
	err := s.transact(ctx, req.Check(), func() (err error) {
		o := s.db.owners[id]
		if o == nil {
			o = &owner{}
		}
		o.Now = s.now()
		plan, err = rule(o.Slice, req)
		if err == nil && plan.Writes {
			s.db.write(id, o, plan)
		}
		return err
	})
	return plan, err
}

func (d *Database) write(id string, o *owner, plan rules.Plan) {
	o.Apply(plan)
	o.history = append(o.history, plan.Events...)
	if plan.Snapshot != nil {
		o.snapshot = plan.Snapshot
	}
	d.owners[id] = o
}

// CreateOwner implements [store.Store].
func (s *Store) CreateOwner(ctx context.Context, req durable.CreateOwner) (durable.Head, error) {
	plan, err := decide(ctx, s, req.Owner, req, rules.DecideCreate)
	return plan.Head, err
}

// AdvanceFence implements [store.Store].
func (s *Store) AdvanceFence(ctx context.Context, req durable.AdvanceFence) (durable.Head, error) {
	plan, err := decide(ctx, s, req.Owner, req, rules.DecideFence)
	return plan.Head, err
}

// CommitOwner implements [store.Store].
func (s *Store) CommitOwner(ctx context.Context, req durable.Commit) (durable.Committed, error) {
	req = req.Clone() // the caller may reuse its slices
	plan, err := decide(ctx, s, req.Owner, req, rules.DecideCommit)
	return durable.Committed{Through: plan.Through, Duplicate: plan.Duplicate}, err
}

// RecordReceipt implements [store.Store].
func (s *Store) RecordReceipt(ctx context.Context, req durable.RecordReceipt) (durable.ReceiptRecorded, error) {
	req.Receipt.Payload = req.Receipt.Payload.Clone()
	plan, err := decide(ctx, s, req.Owner, req, rules.DecideReceipt)
	return durable.ReceiptRecorded{RecordedAt: plan.Through, Fence: plan.Fence, Duplicate: plan.Duplicate}, err
}

// view calls read with an owner that exists. What read returns to the caller must be a copy.
func (s *Store) view(ctx context.Context, id string, req request, read func(*owner)) error {
	return s.transact(ctx, req.Check(), func() error {
		o := s.db.owners[id]
		if o == nil {
			return &durable.UnknownOwnerError{Owner: id}
		}
		read(o)
		return nil
	})
}

// LoadOwner implements [store.Store].
func (s *Store) LoadOwner(ctx context.Context, req durable.LoadOwner) (image durable.Image, err error) {
	err = s.view(ctx, req.Owner, req, func(o *owner) {
		if req.Parts == nil {
			image = o.whole()
		} else {
			image = o.parts(*req.Parts)
		}
	})
	return image, err
}

// ReadHistory implements [store.Store].
func (s *Store) ReadHistory(ctx context.Context, req durable.ReadHistory) (page []durable.Record, err error) {
	err = s.view(ctx, req.Owner, req, func(o *owner) { page = o.historyAfter(req.After, req.Limit) })
	return page, err
}

// ReadPending implements [store.Store].
func (s *Store) ReadPending(ctx context.Context, req durable.ReadPending) (page []durable.Effect, err error) {
	cursor := durable.Effect{AcceptedAt: req.AfterAccepted, ID: req.AfterID}
	err = s.view(ctx, req.Owner, req, func(o *owner) { page = o.pendingAfter(cursor, req.Limit) })
	return page, err
}

func (o *owner) whole() durable.Image {
	image := durable.Image{
		Head:     *o.Head,
		History:  cloneAll(o.history),
		Inbox:    cloneAll(valuesOf(o.Inbox)),
		Outbox:   cloneAll(valuesOf(o.Effects)),
		Receipts: cloneAll(valuesOf(o.Receipts)),
	}
	image.Pending = durable.PendingOf(image.Outbox, image.Receipts)
	if o.snapshot != nil {
		image.Snapshot = new(o.snapshot.Clone())
	}
	return image
}

func (o *owner) parts(want durable.Parts) durable.Image {
	image := durable.Image{
		Head:     *o.Head,
		Partial:  true,
		Inbox:    cloneAll(valuesAt(o.Inbox, want.Inbox)),
		Receipts: cloneAll(valuesAt(o.Receipts, want.Receipts)),
	}
	if want.State {
		image.History = o.historyAfter(want.StateAfter, want.HistoryLimit)
	}
	if want.State && o.snapshot != nil && o.snapshot.Position > want.StateAfter {
		image.Snapshot = new(o.snapshot.Clone())
	}
	if want.Pending {
		image.Pending = o.pendingAfter(durable.Effect{}, want.PendingLimit)
	}
	return image
}

func (o *owner) historyAfter(position uint64, limit int) []durable.Record {
	if position >= uint64(len(o.history)) {
		return nil
	}
	return firstPage(o.history[position:], limit, func(r durable.Record) durable.Payload { return r.Payload })
}

// pendingAfter sorts all effects of the owner. A real database would have an index for this.
func (o *owner) pendingAfter(cursor durable.Effect, limit int) []durable.Effect {
	pending := durable.PendingOf(valuesOf(o.Effects), valuesOf(o.Receipts))
	start, isAtCursor := slices.BinarySearchFunc(pending, cursor, durable.ComparePending)
	if isAtCursor {
		start++
	}
	return firstPage(pending[start:], limit, func(e durable.Effect) durable.Payload { return e.Payload })
}

// A record can copy itself.
type record[R any] interface{ Clone() R }

// firstPage ends at the limit, or with the record that fills [durable.MaxPageBytes].
func firstPage[R record[R]](records []R, limit int, payloadOf func(R) durable.Payload) []R {
	records = records[:min(len(records), cmp.Or(limit, durable.DefaultPageLimit))]
	size := 0
	for i, r := range records {
		size += len(payloadOf(r).Bytes)
		if size >= durable.MaxPageBytes {
			return cloneAll(records[:i+1])
		}
	}
	return cloneAll(records)
}

func cloneAll[R record[R]](records []R) (clones []R) {
	for _, r := range records {
		clones = append(clones, r.Clone())
	}
	return clones
}

// valuesOf returns all records in the order of their ids.
func valuesOf[R any](byID map[string]R) []R {
	return valuesAt(byID, slices.Collect(maps.Keys(byID)))
}

// valuesAt returns the records that have one of the ids, each once and in the order of their ids.
func valuesAt[R any](byID map[string]R, ids []string) (records []R) {
	ids = slices.Clone(ids)
	slices.Sort(ids)
	for _, id := range slices.Compact(ids) {
		if r, isStored := byID[id]; isStored {
			records = append(records, r)
		}
	}
	return records
}

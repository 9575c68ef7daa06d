package owners

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	historyAfter = table.NewQuery(schema.HistoryTable, "owner_key", "position", table.Confirmed)
	snapshotOf   = table.NewQuery(schema.SnapshotTable, "owner_key", "", table.Confirmed)
	inboxOf      = table.NewQuery(schema.InboxTable, "owner_key", "", table.Confirmed)
	outboxOf     = table.NewQuery(schema.OutboxTable, "owner_key", "", table.Confirmed)
	sentByID     = table.With(schema.EffectByID, table.Show("owner_key effect_id accepted_at receipt_id"), table.Confirmed)
	tenantByKey  = table.With(schema.LabelByKey, table.Show("tenant_hash"))
	pendingAfter = table.NewQuery(schema.OutboxTable, "owner_key phase", "accepted_at effect_id", table.Merged)

	historyPage = table.With(historyAfter, table.Show("position schema_version codec_version bytes"), table.MaxBytes(durable.MaxPageBytes), table.Confirmed)
	pendingPage = table.With(pendingAfter, table.Show("effect_id accepted_at kind not_before schema_version codec_version bytes"), table.MaxBytes(durable.MaxPageBytes), table.Confirmed)
)

// LoadOwner implements [durable.Store].
func (o *Owners) LoadOwner(ctx context.Context, req durable.LoadOwner) (durable.Image, error) {
	if err := req.Check(); err != nil {
		return durable.Image{}, err
	}
	if o == nil {
		return durable.Image{}, store.ErrClosed
	}
	view := ownerrows.View
	if p := req.Parts; p != nil && p.State && len(p.Inbox) == 0 { // a command looks for its message
		view = ownerrows.Peek
	}
	var history, snapshot *table.Read[schema.RecordRow]
	var inbox *table.Read[schema.InboxRow]
	var outbox, pending, sent *table.Read[schema.EffectRow]
	var receipts *table.Read[schema.ReceiptRow]
	var label *table.Read[schema.LabelRow]
	tenant := hashTenant(req.Tenant)
	head, err := view(ctx, o.db, o.rows, req.Owner, func(key int64, mode durable.Mode) []*driver.Read {
		snapshot = table.Find(snapshotOf)
		outbox = table.Find(outboxOf)
		sent = table.Find(sentByID)
		if p := req.Parts; p == nil {
			history = table.Find(historyAfter, schema.RecordRow{Owner: key})
			snapshot.Add(schema.RecordRow{Owner: key})
			inbox = table.Find(inboxOf, schema.InboxRow{Owner: key})
			outbox.Add(schema.EffectRow{Owner: key})
			receipts = table.Find(schema.ReceiptsOf, schema.ReceiptRow{Owner: key})
			pending = table.Find(pendingAfter)
			addPending(pending, schema.EffectRow{Owner: key})
		} else {
			history = table.Find(historyPage)
			pending = table.Find(pendingPage)
			if p.State && mode == durable.Snapshot {
				snapshot.Add(schema.RecordRow{Owner: key})
			} else if p.State {
				history.Add(schema.RecordRow{Owner: key, Record: durable.Record{Position: p.StateAfter}})
				history.Limit = cmp.Or(p.HistoryLimit, durable.DefaultPageLimit)
			}
			if p.Pending {
				addPending(pending, schema.EffectRow{Owner: key})
				pending.Limit = cmp.Or(p.PendingLimit, durable.DefaultPageLimit)
			}
			inbox = table.Find(schema.InboxByID)
			receipts = table.Find(schema.ReceiptByID)
			for _, id := range slices.Compact(slices.Sorted(slices.Values(p.Inbox))) {
				inbox.Add(schema.InboxRow{Owner: key, InboxRecord: durable.InboxRecord{ID: id}})
			}
			for _, id := range slices.Compact(slices.Sorted(slices.Values(p.Receipts))) {
				receipts.Add(schema.ReceiptRow{Owner: key, Receipt: durable.Receipt{ID: id}})
				if reserved.IsOwner(req.Owner) {
					sent.Add(schema.EffectRow{Owner: key, Effect: durable.Effect{ID: id}})
				}
			}
		}
		reads := []*driver.Read{&history.Read, &snapshot.Read, &inbox.Read, &outbox.Read, &receipts.Read, &pending.Read, &sent.Read}
		if tenant != "" {
			label = table.Find(tenantByKey, schema.LabelRow{LabelledKey: schema.OwnerTenantKey(req.Owner)})
			reads = append(reads, &label.Read)
		}
		for _, read := range reads {
			read.Unconfirmed = req.Unconfirmed
		}
		return reads
	})
	if err != nil {
		return durable.Image{}, err
	}
	if label != nil && label.Found.Len() > 0 {
		if err := ownerrows.CheckTenant(req.Owner, label.Row(0).Tenant, tenant); err != nil {
			return durable.Image{}, err
		}
	}
	img := durable.Image{Head: head, Partial: req.Parts != nil, History: records(history), Outbox: effects(outbox), Pending: effects(pending)}
	for row := range snapshot.Each {
		if req.Parts == nil || row.Position > req.Parts.StateAfter {
			img.Snapshot = &row.Record
		}
	}
	for row := range inbox.Each {
		img.Inbox = append(img.Inbox, row.Record())
	}
	for row := range receipts.Each {
		img.Receipts = append(img.Receipts, row.Receipt)
	}
	if reserved.IsOwner(req.Owner) {
		completeReserved(&img, req.Parts, append(outbox.Rows(), sent.Rows()...))
	}
	return img, nil
}

// completeReserved lets a reserved owner pass for an ordinary one. It stores neither a snapshot nor rows for receipts.
func completeReserved(img *durable.Image, parts *durable.Parts, messages []schema.EffectRow) {
	wantsState := parts == nil || parts.State && img.Position > parts.StateAfter
	isBehind := img.Snapshot == nil || img.Snapshot.Position < img.Position
	if wantsState && isBehind && img.Mode == durable.Snapshot && img.Position > 0 && !img.Erased {
		img.Snapshot = &durable.Record{Position: img.Position, Payload: schema.EmptyPayload()}
	}
	for _, row := range messages {
		if own, isOwn := row.OwnReceipt(); isOwn {
			img.Receipts = append(img.Receipts, own.Receipt)
		}
	}
	slices.SortFunc(img.Receipts, func(a, b durable.Receipt) int { return cmp.Compare(a.ID, b.ID) })
}

// ReadHistory implements [durable.Store].
func (o *Owners) ReadHistory(ctx context.Context, req durable.ReadHistory) ([]durable.Record, error) {
	if err := req.Check(); err != nil {
		return nil, err
	}
	var page *table.Read[schema.RecordRow]
	_, err := o.view(ctx, req.Owner, func(key int64, _ durable.Mode) []*driver.Read {
		page = table.Find(historyPage, schema.RecordRow{Owner: key, Record: durable.Record{Position: req.After}})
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
	_, err := o.view(ctx, req.Owner, func(key int64, _ durable.Mode) []*driver.Read {
		page = table.Find(pendingPage)
		addPending(page, schema.EffectRow{Owner: key, Effect: durable.Effect{ID: req.AfterID, AcceptedAt: req.AfterAccepted}})
		page.Limit = cmp.Or(req.Limit, durable.DefaultPageLimit)
		return []*driver.Read{&page.Read}
	})
	if err != nil {
		return nil, err
	}
	return effects(page), nil
}

// view is [ownerrows.View] on a store that can be closed.
func (o *Owners) view(ctx context.Context, owner string, belonging ownerrows.Belonging) (durable.Head, error) {
	if o == nil {
		return durable.Head{}, store.ErrClosed
	}
	return ownerrows.View(ctx, o.db, o.rows, owner, belonging)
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

var messagesAfter = table.NewQuery(schema.InboxTable, "owner_key", "inbox_id")

// ListMessages implements [durable.Operations].
func (o *Owners) ListMessages(ctx context.Context, req durable.ListMessages) ([]durable.HandledMessage, error) {
	if err := o.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	var page *table.Read[schema.InboxRow]
	if _, err := o.view(ctx, req.Owner, func(key int64, _ durable.Mode) []*driver.Read {
		page = table.Find(messagesAfter, schema.InboxRow{Owner: key, InboxRecord: durable.InboxRecord{ID: req.After}})
		page.Limit = cmp.Or(req.Limit, durable.DefaultPageLimit)
		return []*driver.Read{&page.Read}
	}); err != nil {
		return nil, err
	}
	all := []durable.HandledMessage{}
	for row := range page.Each {
		all = append(all, durable.HandledMessage{InboxRecord: row.Record(), At: row.CommittedAt})
	}
	return all, nil
}

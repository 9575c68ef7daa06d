package sqlstore

import (
	"cmp"
	"context"
	"database/sql"

	"github.com/countersign/countersign/durable"
)

// LoadOwner implements [store.Store].
func (s *Store) LoadOwner(ctx context.Context, req durable.LoadOwner) (durable.Image, error) {
	var img durable.Image
	err := s.readOwner(ctx, req.Check(), req.Owner, func(t *txn, head durable.Head) error {
		img.Head = head
		if req.Parts == nil {
			return t.loadWhole(&img)
		}
		return t.loadParts(&img, *req.Parts)
	})
	if err != nil {
		return durable.Image{}, err
	}
	return img, nil
}

// ReadHistory implements [store.Store].
func (s *Store) ReadHistory(ctx context.Context, req durable.ReadHistory) (page []durable.Record, err error) {
	err = s.readOwner(ctx, req.Check(), req.Owner, func(t *txn, _ durable.Head) error {
		page, err = t.historyPage(req)
		return err
	})
	return page, err
}

// ReadPending implements [store.Store].
func (s *Store) ReadPending(ctx context.Context, req durable.ReadPending) (page []durable.Effect, err error) {
	err = s.readOwner(ctx, req.Check(), req.Owner, func(t *txn, _ durable.Head) error {
		page, err = t.pendingPage(req)
		return err
	})
	return page, err
}

// readOwner calls body if the owner exists.
func (s *Store) readOwner(ctx context.Context, refusal error, owner string, body func(*txn, durable.Head) error) error {
	return s.read(ctx, refusal, func(t *txn) error {
		head, err := queryRow(t, headFields, `SELECT id, mode, position, fence FROM owners WHERE id = $1`, owner)
		if err != nil {
			return err
		}
		if head == nil {
			return &durable.UnknownOwnerError{Owner: owner}
		}
		return body(t, *head)
	})
}

func (t *txn) loadWhole(img *durable.Image) (err error) {
	if img.Snapshot, err = t.snapshotAfter(img.Owner, 0); err != nil {
		return err
	}
	if img.History, err = query(t, recordFields, selectHistory+` WHERE owner = $1 ORDER BY position`, img.Owner); err != nil {
		return err
	}
	if img.Inbox, err = query(t, inboxFields, selectInbox+` WHERE owner = $1 ORDER BY id`, img.Owner); err != nil {
		return err
	}
	if img.Outbox, err = query(t, effectFields, selectOutbox+` WHERE owner = $1 ORDER BY id`, img.Owner); err != nil {
		return err
	}
	img.Receipts, err = query(t, outboxReceiptFields, selectOutboxReceipts+` WHERE owner = $1 ORDER BY id`, img.Owner)
	img.Pending = durable.PendingOf(img.Outbox, img.Receipts)
	return err
}

func (t *txn) loadParts(img *durable.Image, parts durable.Parts) (err error) {
	img.Partial = true
	if img.Inbox, err = t.findInbox(img.Owner, parts.Inbox); err != nil {
		return err
	}
	if img.Receipts, err = t.findOutboxReceipts(img.Owner, parts.Receipts); err != nil {
		return err
	}
	if parts.State && img.Mode == durable.Snapshot {
		img.Snapshot, err = t.snapshotAfter(img.Owner, parts.StateAfter)
	} else if parts.State {
		img.History, err = t.historyPage(durable.ReadHistory{Owner: img.Owner, After: parts.StateAfter, Limit: parts.HistoryLimit})
	}
	if err == nil && parts.Pending {
		img.Pending, err = t.pendingPage(durable.ReadPending{Owner: img.Owner, Limit: parts.PendingLimit})
	}
	return err
}

func (t *txn) snapshotAfter(owner string, position uint64) (*durable.Record, error) {
	return queryRow(t, recordFields, `SELECT position, schema_version, codec_version, payload FROM snapshots
		WHERE owner = $1 AND position > $2`, owner, position)
}

func (t *txn) historyPage(req durable.ReadHistory) ([]durable.Record, error) {
	isLast := endOfPage(func(r durable.Record) durable.Payload { return r.Payload })
	return queryUntil(t, recordFields, isLast, selectHistory+` WHERE owner = $1 AND position > $2 ORDER BY position LIMIT $3`,
		req.Owner, req.After, cmp.Or(req.Limit, durable.DefaultPageLimit))
}

func (t *txn) pendingPage(req durable.ReadPending) ([]durable.Effect, error) {
	isLast := endOfPage(func(e durable.Effect) durable.Payload { return e.Payload })
	return queryUntil(t, effectFields, isLast, selectOutbox+`
		WHERE owner = $1 AND receipt IS NULL AND (position, id) > ($2, $3) ORDER BY position, id LIMIT $4`,
		req.Owner, req.AfterAccepted, req.AfterID, cmp.Or(req.Limit, durable.DefaultPageLimit))
}

// endOfPage returns a function that adds up the payloads of rows, and reports when a page is full.
func endOfPage[R any](payloadOf func(R) durable.Payload) func(R) bool {
	size := 0
	return func(row R) bool {
		size += len(payloadOf(row).Bytes)
		return size >= durable.MaxPageBytes
	}
}

// idIsListed is the condition that the column id is in the [list] of the second parameter.
const idIsListed = `id IN (SELECT value FROM json_array_elements_text($2))`

func (t *txn) findInbox(owner string, ids []string) ([]durable.InboxRecord, error) {
	if len(ids) == 0 {
		return nil, nil
	}
	return query(t, inboxFields, selectInbox+` WHERE owner = $1 AND `+idIsListed+` ORDER BY id`, owner, list(ids))
}

func (t *txn) findOutboxReceipts(owner string, ids []string) ([]durable.Receipt, error) {
	if len(ids) == 0 {
		return nil, nil
	}
	return query(t, outboxReceiptFields, selectOutboxReceipts+` WHERE owner = $1 AND `+idIsListed+` ORDER BY id`, owner, list(ids))
}

// A storedEffect is an effect with the id of its receipt.
type storedEffect struct {
	durable.Effect
	receipt sql.NullString
}

func (t *txn) findEffects(owner string, ids []string) ([]storedEffect, error) {
	if len(ids) == 0 {
		return nil, nil
	}
	fields := func(e *storedEffect) []any { return append(effectFields(&e.Effect), &e.receipt) }
	return query(t, fields, `SELECT `+effectColumns+`, receipt FROM outbox WHERE owner = $1 AND `+idIsListed, owner, list(ids))
}

// These statements name the columns in the order in which the functions below list their fields.
const (
	effectColumns        = `id, position, kind, not_before, schema_version, codec_version, payload`
	selectOutbox         = `SELECT ` + effectColumns + ` FROM outbox`
	selectHistory        = `SELECT position, schema_version, codec_version, payload FROM history`
	selectInbox          = `SELECT id, fingerprint, position, published_at FROM inbox`
	selectOutboxReceipts = `SELECT id, effect, outcome, position, fence, schema_version, codec_version, payload FROM outbox_receipts`
)

func headFields(h *durable.Head) []any { return []any{&h.Owner, &h.Mode, &h.Position, &h.Fence} }

func recordFields(r *durable.Record) []any { return withPayload(&r.Payload, &r.Position) }

func inboxFields(r *durable.InboxRecord) []any {
	return []any{&r.ID, &r.Fingerprint, &r.CommittedThrough, timeColumn{&r.PublishedAt}}
}

func effectFields(e *durable.Effect) []any {
	return withPayload(&e.Payload, &e.ID, &e.AcceptedAt, &e.Kind, timeColumn{&e.NotBefore})
}

func outboxReceiptFields(r *durable.Receipt) []any {
	return withPayload(&r.Payload, &r.ID, &r.EffectID, &r.Outcome, &r.RecordedAt, &r.Fence)
}

// withPayload returns the fields, followed by those of the payload.
func withPayload(p *durable.Payload, fields ...any) []any {
	return append(fields, &p.SchemaVersion, &p.CodecVersion, &p.Bytes)
}

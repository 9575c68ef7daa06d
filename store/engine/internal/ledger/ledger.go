package ledger

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	ackrules "github.com/countersign/countersign/ack/rules"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/store/internal/group"
)

var (
	evidenceOf       = schema.EvidenceTable.Query("message_key", "").Confirmed()
	lockEvidence     = evidenceOf.Locked()
	evidenceAfter    = schema.EvidenceTable.Query("", "message_key")
	evidenceListed   = schema.EvidenceTable.Query("listed", "message_key")
	countListed      = schema.EvidenceTable.Query("listed", "").Show("message_key")
	evidenceByExpiry = schema.EvidenceTable.Query("", "expires_at message_key")
	refusedByID      = schema.RefusedTable.Query("message_key delivery", "")
	refusedAfter     = schema.RefusedTable.Query("", "message_key delivery")
	refusedOf        = schema.RefusedTable.Query("message_key", "delivery")
	refusedByExpiry  = schema.RefusedTable.Query("", "expires_at message_key delivery")
)

// A Cache has the records that were written last, by their text. Most are read again soon, and decoding takes long.
type Cache struct {
	mu      sync.Mutex
	records map[string]ack.Record
}

const cachedRecords = 1_000

func (c *Cache) add(row schema.EvidenceRow, r ack.Record) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.records == nil || len(c.records) >= cachedRecords {
		c.records = map[string]ack.Record{}
	}
	c.records[row.Key+"\n"+row.Record] = r
}

// record returns the record of a row.
func (c *Cache) record(row schema.EvidenceRow, now time.Time) (ack.Record, error) {
	c.mu.Lock()
	r, known := c.records[row.Key+"\n"+row.Record]
	c.mu.Unlock()
	if !known {
		return row.Decode(now)
	}
	r.AsOf = now
	return r, nil
}

// Ledger implements [ack.Ledger] and [ack.Operations]. A nil *Ledger behaves like a closed store.
type Ledger struct {
	db         driver.Driver
	batcher    *txn.Batcher[*ledgerRequest]
	settlement *countersign.Settlement         // of a transaction, or nil
	awaited    atomic.Pointer[AwaitedHandoffs] // what the latest pass of retention has found
}

// New returns the ledger of a handle.
func New(h *txn.Handle, cache *Cache) *Ledger {
	return &Ledger{
		db:         h.DB,
		batcher:    txn.NewBatcher(h, executeLedger(cache)),
		settlement: h.Settlement,
	}
}

func (l *Ledger) check(ctx context.Context, err error) error {
	return txn.CheckCall(ctx, l == nil, err)
}

// A ledgerRequest changes the record of one message.
type ledgerRequest struct {
	group.Ticket
	key     string
	admit   *ack.AdmitDelivery
	advance ack.RecordEvidence // if admit is nil

	txn.Outcome
	record  ack.Record
	refused ack.Refusal
}

func (r *ledgerRequest) LockName() string { return r.key }

// Bytes implements [group.Member].
func (r *ledgerRequest) Bytes() int { return 0 }

// UnknownOutcome implements [group.Member].
func (r *ledgerRequest) UnknownOutcome(err error) error {
	return &ack.UnknownOutcomeError{Key: r.key, Err: err}
}

// isListed reports whether the delivery belongs to those that were refused.
func (r *ledgerRequest) isListed() bool {
	return r.refused != "" && r.refused != ack.OtherVersion && r.refused != ack.OtherPublication
}

// decide returns the record after the request.
func (r *ledgerRequest) decide(known *ack.Record, prunedThrough, now time.Time) *ack.Record {
	r.refused = ""
	if r.admit != nil {
		r.record, r.refused, r.Err = ackrules.AdmitAfterPruning(known, *r.admit, prunedThrough, now)
	} else {
		r.record, r.Err = ackrules.Advance(known, r.advance, now)
	}
	r.record.AsOf = now
	changed := r.Err == nil && r.record.Key != "" && (known == nil || r.record != *known)
	if r.HasWrites = changed || r.isListed(); changed {
		return &r.record
	}
	return known
}

// AdmitDelivery implements [ack.Ledger].
func (l *Ledger) AdmitDelivery(ctx context.Context, req ack.AdmitDelivery) (ack.Admitted, error) {
	if err := l.check(ctx, req.Check()); err != nil {
		return ack.Admitted{}, err
	}
	req.Fingerprints, req.Steps = slices.Clone(req.Fingerprints), slices.Clone(req.Steps)
	r := &ledgerRequest{key: req.Key, admit: &req}
	if err := l.batcher.Execute(ctx, r); err != nil {
		return ack.Admitted{}, err
	}
	return ack.Admitted{Record: r.record, Refused: r.refused, Settlement: l.settlement}, nil
}

// RecordEvidence implements [ack.Ledger].
func (l *Ledger) RecordEvidence(ctx context.Context, req ack.RecordEvidence) (ack.Recorded, error) {
	if err := l.check(ctx, req.Check()); err != nil {
		return ack.Recorded{}, err
	}
	req.Steps = slices.Clone(req.Steps)
	r := &ledgerRequest{key: req.Key, advance: req}
	if err := l.batcher.Execute(ctx, r); err != nil {
		return ack.Recorded{}, err
	}
	return ack.Recorded{Record: r.record, Settlement: l.settlement}, nil
}

func executeLedger(cache *Cache) txn.ExecuteFunc[*ledgerRequest] {
	return func(ctx context.Context, tx driver.Tx, requests []*ledgerRequest) error {
		if err := cache.execute(ctx, tx, requests); err != nil {
			return err
		}
		for _, r := range requests {
			if r.advance.Operator == "" || !r.HasWrites {
				continue
			}
			action := "resolve"
			for _, s := range r.advance.Steps {
				if s.Event != ack.Reserve && s.Event != ack.GiveBack {
					action = string(s.Event)
				}
			}
			if err := tx.Write(ctx, acts.Record(r.record.AsOf, r.advance.Operator, r.advance.Reason, action, countersign.NewSubject(countersign.DeliverySubject, r.key))); err != nil {
				return err
			}
		}
		return nil
	}
}

func (c *Cache) execute(ctx context.Context, tx driver.Tx, requests []*ledgerRequest) error {
	known := lockEvidence.Find()
	records := map[string]*ack.Record{}
	for _, r := range requests {
		if _, asked := records[r.key]; !asked {
			records[r.key] = nil
			known.Add(schema.EvidenceRow{Key: r.key})
		}
	}
	// The watermarks are read after the records: whoever misses a deleted record sees the watermark that was written with that.
	properties := findWatermarks(requests)
	if err := tx.Read(ctx, &known.Read, &properties.Read); err != nil {
		return err
	}
	watermarks, err := parseWatermarks(properties)
	if err != nil {
		return err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	now = eventrules.Microseconds(now)
	before := map[string]*ack.Record{}
	for row := range known.Each {
		record, err := c.record(row, now)
		if err != nil {
			return err
		}
		records[row.Key], before[row.Key] = &record, &record
	}
	var refused []*ledgerRequest
	for _, r := range requests {
		records[r.key] = r.decide(records[r.key], watermarks[watermarkOf(r.key)], now)
		if r.isListed() {
			refused = append(refused, r)
		}
	}
	created, changed := schema.EvidenceTable.Insert(), schema.EvidenceTable.Put()
	for key, record := range records {
		if record == before[key] {
			continue
		}
		row, err := schema.NewEvidenceRow(*record)
		if err != nil {
			return err
		}
		c.add(row, *record)
		if before[key] == nil {
			created.Add(row)
		} else {
			changed.Add(row)
		}
	}
	retained, err := storeRefused(ctx, tx, refused, now)
	if err != nil {
		return err
	}
	return tx.Write(ctx, created.Write, changed.Write, retained.Write)
}

// storeRefused keeps deliveries that were not admitted.
func storeRefused(ctx context.Context, tx driver.Tx, refused []*ledgerRequest, now time.Time) (*table.Write[schema.RefusedRow], error) {
	known, retained := refusedByID.Find(), schema.RefusedTable.Put()
	if len(refused) == 0 {
		return retained, nil
	}
	rows := map[[2]string]*schema.RefusedRow{}
	var order [][2]string
	for _, r := range refused {
		row := schema.RefusedRow{RefusedDelivery: ack.RefusedDelivery{Key: r.key, Delivery: r.admit.Delivery, FirstAt: now}}
		if id := [2]string{row.Key, row.Delivery}; rows[id] == nil {
			rows[id], order = &row, append(order, id)
			known.Add(row)
		}
	}
	if err := tx.Read(ctx, &known.Read); err != nil {
		return nil, err
	}
	for row := range known.Each {
		rows[[2]string{row.Key, row.Delivery}] = &row
	}
	for _, r := range refused {
		row := rows[[2]string{r.key, r.admit.Delivery}]
		row.Refusal, row.Reason, row.LastAt = r.refused, r.admit.Malformed, now
		if row.Count++; len(r.admit.Fingerprints) > 0 {
			row.Fingerprint = r.admit.Fingerprints[0]
		}
		row.ExpiresAt = time.Time{}
		if keep := r.admit.Terms.KeepFor; keep > 0 {
			row.ExpiresAt = now.Add(keep)
		}
	}
	for _, id := range order {
		retained.Add(*rows[id])
	}
	return retained, nil
}

// GetEvidence implements [ack.Ledger].
func (l *Ledger) GetEvidence(ctx context.Context, key string) (ack.Record, error) {
	if err := l.check(ctx, countersign.CheckIdentity("key", key)); err != nil {
		return ack.Record{}, err
	}
	records, err := l.read(ctx, evidenceOf.Find(schema.EvidenceRow{Key: key}))
	if err != nil || len(records) == 0 {
		return ack.Record{}, err
	}
	return records[0], nil
}

func (l *Ledger) read(ctx context.Context, found *table.Read[schema.EvidenceRow]) ([]ack.Record, error) {
	if err := l.db.Read(ctx, &found.Read); err != nil {
		return nil, err
	}
	now, err := l.db.Now(ctx)
	if err != nil {
		return nil, err
	}
	records := []ack.Record{}
	for row := range found.Each {
		record, err := row.Decode(eventrules.Microseconds(now))
		if err != nil {
			return nil, err
		}
		records = append(records, record)
	}
	return records, nil
}

// CountEvidence implements [ack.Operations].
func (l *Ledger) CountEvidence(ctx context.Context) (map[ack.State]int, error) {
	if err := l.check(ctx, nil); err != nil {
		return nil, err
	}
	counts := map[ack.State]int{}
	for _, state := range []ack.State{ack.EffectIndeterminate, ack.EffectConfirmed, ack.TerminalFailure} {
		read := countListed.Find(schema.EvidenceRow{Listed: string(state)})
		read.Limit = ack.MaxCount
		if err := l.db.Read(ctx, &read.Read); err != nil {
			return nil, err
		}
		if n := read.Found.Len(); n > 0 {
			counts[state] = n
		}
	}
	return counts, nil
}

// ListEvidence implements [ack.Ledger].
func (l *Ledger) ListEvidence(ctx context.Context, req ack.ListEvidence) (ack.Page, error) {
	if err := l.check(ctx, req.Check()); err != nil {
		return ack.Page{}, err
	}
	if req.Overdue {
		return l.listOverdue(ctx, req)
	}
	found := evidenceAfter.Find(schema.EvidenceRow{Key: req.After})
	if req.State != "" {
		found = evidenceListed.Find(schema.EvidenceRow{Listed: string(req.State), Key: req.After})
	}
	found.Limit = cmp.Or(req.Limit, ack.DefaultPageLimit)
	records, err := l.read(ctx, found)
	page := ack.Page{Records: records}
	if len(records) == found.Limit {
		page.Next = records[len(records)-1].Key
	}
	return page, err
}

// ListRefusedDeliveries implements [ack.Operations].
func (l *Ledger) ListRefusedDeliveries(ctx context.Context, req ack.ListRefusedDeliveries) (ack.RefusedPage, error) {
	if err := l.check(ctx, req.Check()); err != nil {
		return ack.RefusedPage{}, err
	}
	after := schema.RefusedRow{}
	after.Key, after.Delivery, _ = strings.Cut(req.After, "\n")
	found := refusedAfter.Find(after)
	if req.Key != "" {
		after.Key = req.Key
		found = refusedOf.Find(after)
	}
	found.Limit = cmp.Or(req.Limit, ack.DefaultPageLimit)
	if err := l.db.Read(ctx, &found.Read); err != nil {
		return ack.RefusedPage{}, err
	}
	page := ack.RefusedPage{Deliveries: []ack.RefusedDelivery{}}
	for row := range found.Each {
		page.Deliveries = append(page.Deliveries, row.RefusedDelivery)
	}
	if n := len(page.Deliveries); n == found.Limit {
		last := page.Deliveries[n-1]
		page.Next = last.Key + "\n" + last.Delivery
	}
	return page, nil
}

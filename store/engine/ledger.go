package engine

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	ackrules "github.com/countersign/countersign/ack/rules"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/group"
)

type (
	// An evidenceRow has a record as JSON, and the columns by which records are found.
	evidenceRow struct {
		Key       string
		Listed    string // the state, if it needs somebody's attention
		ExpiresAt time.Time
		Record    string
	}
	refusedRow struct {
		ack.RefusedDelivery
		ExpiresAt time.Time
	}
)

var (
	evidenceTable = newTable("evidence", func(r *evidenceRow) []tableColumn {
		return []tableColumn{
			keyColumn("message_key", &r.Key),
			optionalColumn("listed", &r.Listed),
			optionalColumn("expires_at", &r.ExpiresAt),
			requiredColumn("record", &r.Record),
		}
	},
		index{name: "evidence_listed", columns: "listed message_key"},
		index{name: "evidence_expires", columns: "expires_at message_key"})
	refusedTable = newTable("refused_deliveries", func(r *refusedRow) []tableColumn {
		return []tableColumn{
			keyColumn("message_key", &r.Key),
			keyColumn("delivery", &r.Delivery),
			requiredColumn("refusal", (*string)(&r.Refusal)),
			optionalColumn("reason", &r.Reason),
			requiredColumn("fingerprint_version", &r.Fingerprint.Version),
			requiredColumn("fingerprint", &r.Fingerprint.Sum),
			requiredColumn("count", &r.Count),
			requiredColumn("first_at", &r.FirstAt),
			requiredColumn("last_at", &r.LastAt),
			optionalColumn("expires_at", &r.ExpiresAt),
		}
	},
		index{name: "refused_deliveries_expires", columns: "expires_at message_key delivery"})

	evidenceOf       = evidenceTable.query("message_key", "").confirmed()
	lockEvidence     = evidenceOf.locked()
	evidenceAfter    = evidenceTable.query("", "message_key")
	evidenceListed   = evidenceTable.query("listed", "message_key")
	countListed      = evidenceTable.query("listed", "").show("message_key")
	evidenceByExpiry = evidenceTable.query("", "expires_at message_key")
	refusedByID      = refusedTable.query("message_key delivery", "")
	refusedAfter     = refusedTable.query("", "message_key delivery")
	refusedOf        = refusedTable.query("message_key", "delivery")
	refusedByExpiry  = refusedTable.query("", "expires_at message_key delivery")
)

func newEvidenceRow(r ack.Record) (evidenceRow, error) {
	text, err := json.Marshal(r)
	row := evidenceRow{Key: r.Key, ExpiresAt: r.ExpiresAt, Record: string(text)}
	if r.State.NeedsAttention() {
		row.Listed = string(r.State)
	}
	return row, err
}

// A recordCache has the records that were written last, by their text. Most are read again soon, and decoding takes long.
type recordCache struct {
	mu      sync.Mutex
	records map[string]ack.Record
}

const cachedRecords = 1_000

func (c *recordCache) add(row evidenceRow, r ack.Record) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.records == nil || len(c.records) >= cachedRecords {
		c.records = map[string]ack.Record{}
	}
	c.records[row.Key+"\n"+row.Record] = r
}

// record returns the record of a row.
func (c *recordCache) record(row evidenceRow, now time.Time) (ack.Record, error) {
	c.mu.Lock()
	r, known := c.records[row.Key+"\n"+row.Record]
	c.mu.Unlock()
	if !known {
		return row.record(now)
	}
	r.AsOf = now
	return r, nil
}

func (r evidenceRow) record(now time.Time) (ack.Record, error) {
	record := ack.Record{Key: r.Key}
	if err := json.Unmarshal([]byte(r.Record), &record); err != nil {
		return record, &store.UnusableError{Reason: fmt.Sprintf("the evidence about message %.80q is no record: %v", r.Key, err)}
	}
	record.AsOf = now
	return record, nil
}

// Ledger implements [ack.Ledger] and [ack.Operations]. A nil *Ledger behaves like a closed store.
type Ledger struct {
	db         driver.Driver
	line       *line[*ledgerRequest]
	settlement *countersign.Settlement         // of a transaction, or nil
	awaited    atomic.Pointer[awaitedHandoffs] // what the latest pass of retention has found
}

// newLedger returns the ledger of a handle.
func newLedger(h *handle, cache *recordCache) *Ledger {
	return &Ledger{
		db:         h.DB,
		line:       newLine(h, carryOutLedger(cache)),
		settlement: h.Settlement,
	}
}

var (
	_ ack.Ledger     = (*Ledger)(nil)
	_ ack.Operations = (*Ledger)(nil)
)

func (l *Ledger) check(ctx context.Context, err error) error { return checkCall(ctx, l == nil, err) }

// A ledgerRequest changes the record of one message.
type ledgerRequest struct {
	group.Ticket
	key     string
	admit   *ack.AdmitDelivery
	advance ack.RecordEvidence // if admit is nil

	verdict
	record  ack.Record
	refused ack.Refusal
}

func (r *ledgerRequest) place() string { return r.key }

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
		r.record, r.refused, r.err = ackrules.AdmitAfterPruning(known, *r.admit, prunedThrough, now)
	} else {
		r.record, r.err = ackrules.Advance(known, r.advance, now)
	}
	r.record.AsOf = now
	changed := r.err == nil && r.record.Key != "" && (known == nil || r.record != *known)
	if r.writes = changed || r.isListed(); changed {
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
	if err := l.line.do(ctx, r); err != nil {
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
	if err := l.line.do(ctx, r); err != nil {
		return ack.Recorded{}, err
	}
	return ack.Recorded{Record: r.record, Settlement: l.settlement}, nil
}

func carryOutLedger(cache *recordCache) executeFunc[*ledgerRequest] {
	return func(ctx context.Context, tx driver.Tx, requests []*ledgerRequest) error {
		if err := cache.carryOut(ctx, tx, requests); err != nil {
			return err
		}
		for _, r := range requests {
			if r.advance.Operator == "" || !r.writes {
				continue
			}
			action := "resolve"
			for _, s := range r.advance.Steps {
				if s.Event != ack.Reserve && s.Event != ack.GiveBack {
					action = string(s.Event)
				}
			}
			if err := tx.Write(ctx, recordAct(r.record.AsOf, r.advance.Operator, r.advance.Reason, action, countersign.NewSubject(countersign.DeliverySubject, r.key))); err != nil {
				return err
			}
		}
		return nil
	}
}

func (c *recordCache) carryOut(ctx context.Context, tx driver.Tx, requests []*ledgerRequest) error {
	known := lockEvidence.find()
	records := map[string]*ack.Record{}
	for _, r := range requests {
		if _, asked := records[r.key]; !asked {
			records[r.key] = nil
			known.add(evidenceRow{Key: r.key})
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
	for row := range known.each {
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
	created, changed := evidenceTable.insert(), evidenceTable.put()
	for key, record := range records {
		if record == before[key] {
			continue
		}
		row, err := newEvidenceRow(*record)
		if err != nil {
			return err
		}
		c.add(row, *record)
		if before[key] == nil {
			created.add(row)
		} else {
			changed.add(row)
		}
	}
	retained, err := storeRefused(ctx, tx, refused, now)
	if err != nil {
		return err
	}
	return tx.Write(ctx, created.Write, changed.Write, retained.Write)
}

// storeRefused keeps deliveries that were not admitted.
func storeRefused(ctx context.Context, tx driver.Tx, refused []*ledgerRequest, now time.Time) (*writing[refusedRow], error) {
	known, retained := refusedByID.find(), refusedTable.put()
	if len(refused) == 0 {
		return retained, nil
	}
	rows := map[[2]string]*refusedRow{}
	var order [][2]string
	for _, r := range refused {
		row := refusedRow{RefusedDelivery: ack.RefusedDelivery{Key: r.key, Delivery: r.admit.Delivery, FirstAt: now}}
		if id := [2]string{row.Key, row.Delivery}; rows[id] == nil {
			rows[id], order = &row, append(order, id)
			known.add(row)
		}
	}
	if err := tx.Read(ctx, &known.Read); err != nil {
		return nil, err
	}
	for row := range known.each {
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
		retained.add(*rows[id])
	}
	return retained, nil
}

// GetEvidence implements [ack.Ledger].
func (l *Ledger) GetEvidence(ctx context.Context, key string) (ack.Record, error) {
	if err := l.check(ctx, countersign.CheckIdentity("key", key)); err != nil {
		return ack.Record{}, err
	}
	records, err := l.read(ctx, evidenceOf.find(evidenceRow{Key: key}))
	if err != nil || len(records) == 0 {
		return ack.Record{}, err
	}
	return records[0], nil
}

func (l *Ledger) read(ctx context.Context, found *reading[evidenceRow]) ([]ack.Record, error) {
	if err := l.db.Read(ctx, &found.Read); err != nil {
		return nil, err
	}
	now, err := l.db.Now(ctx)
	if err != nil {
		return nil, err
	}
	records := []ack.Record{}
	for row := range found.each {
		record, err := row.record(eventrules.Microseconds(now))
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
		read := countListed.find(evidenceRow{Listed: string(state)})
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
	found := evidenceAfter.find(evidenceRow{Key: req.After})
	if req.State != "" {
		found = evidenceListed.find(evidenceRow{Listed: string(req.State), Key: req.After})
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
	after := refusedRow{}
	after.Key, after.Delivery, _ = strings.Cut(req.After, "\n")
	found := refusedAfter.find(after)
	if req.Key != "" {
		after.Key = req.Key
		found = refusedOf.find(after)
	}
	found.Limit = cmp.Or(req.Limit, ack.DefaultPageLimit)
	if err := l.db.Read(ctx, &found.Read); err != nil {
		return ack.RefusedPage{}, err
	}
	page := ack.RefusedPage{Deliveries: []ack.RefusedDelivery{}}
	for row := range found.each {
		page.Deliveries = append(page.Deliveries, row.RefusedDelivery)
	}
	if n := len(page.Deliveries); n == found.Limit {
		last := page.Deliveries[n-1]
		page.Next = last.Key + "\n" + last.Delivery
	}
	return page, nil
}

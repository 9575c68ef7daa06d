package ledger

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// PruneEvidence implements [ack.Operations].
func (l *Ledger) PruneEvidence(ctx context.Context, limit int) (int, error) {
	req := ack.ListEvidence{Limit: limit}
	if err := l.check(ctx, req.Check()); err != nil {
		return 0, err
	}
	now, err := l.db.Now(ctx)
	if err != nil {
		return 0, err
	}
	limit = cmp.Or(limit, ack.DefaultPageLimit)
	first := time.UnixMicro(-1)
	over := table.Find(evidenceByExpiry, schema.EvidenceRow{ExpiresAt: first})
	refused := table.Find(refusedByExpiry, schema.RefusedRow{ExpiresAt: first})
	over.Limit = limit
	refused.Limit = limit
	if err := l.db.Read(ctx, &refused.Read); err != nil {
		return 0, err
	}
	var deliveries []schema.RefusedRow
	for row := range refused.Each {
		if !row.ExpiresAt.After(now) {
			deliveries = append(deliveries, row)
		}
	}
	var keys []schema.EvidenceRow
	for len(keys)+len(deliveries) < limit {
		if err := l.db.Read(ctx, &over.Read); err != nil {
			return 0, err
		}
		rows := over.Rows()
		prunable, err := findPrunable(ctx, l.db, rows, now)
		if err != nil {
			return 0, err
		}
		keys = append(keys, prunable...)
		if len(rows) < limit || rows[len(rows)-1].ExpiresAt.After(now) {
			break
		}
		over = table.Find(evidenceByExpiry, rows[len(rows)-1])
		over.Limit = limit
	}
	keys = keys[:min(len(keys), limit-len(deliveries))]
	pruned := len(keys) + len(deliveries)
	if err := l.prune(ctx, keys, deliveries, now); err != nil {
		return pruned, err
	}
	prunedLetters, err := l.pruneLetters(ctx, limit-pruned, now)
	return pruned + prunedLetters, err
}

// findPrunable returns the records that have expired, and that no dead letter needs.
func findPrunable(ctx context.Context, db driver.Reader, rows []schema.EvidenceRow, now time.Time) ([]schema.EvidenceRow, error) {
	expired := slices.DeleteFunc(slices.Clone(rows), func(row schema.EvidenceRow) bool {
		_, ok := row.Prunable(now)
		return !ok
	})
	awaitsReopening, err := findAwaitingReopening(ctx, db, expired)
	return slices.DeleteFunc(expired, func(row schema.EvidenceRow) bool { return awaitsReopening[row.Key] }), err
}

// prune deletes rows, except records that are needed again since they were read.
func (l *Ledger) prune(ctx context.Context, keys []schema.EvidenceRow, deliveries []schema.RefusedRow, now time.Time) error {
	if len(keys)+len(deliveries) == 0 {
		return nil
	}
	return txn.Run(ctx, l.db, func(ctx context.Context, tx driver.Tx) error {
		known := table.Find(lockEvidence, keys...)
		if err := tx.Read(ctx, &known.Read); err != nil {
			return err
		}
		gone := table.Delete(schema.EvidenceTable)
		var goneKeys []string
		watermarks := map[string]time.Time{}
		prunable, err := findPrunable(ctx, tx, known.Rows(), now)
		if err != nil {
			return err
		}
		for _, row := range prunable {
			through, _ := row.Prunable(now)
			gone.Add(row)
			goneKeys = append(goneKeys, row.Key)
			if name := watermarkOf(row.Key); through.After(watermarks[name]) {
				watermarks[name] = through
			}
		}
		if err := deleteProvisionalOfRecords(ctx, tx, goneKeys); err != nil {
			return err
		}
		if err := deleteHandledOfKeys(ctx, tx, goneKeys); err != nil {
			return err
		}
		if err := raiseWatermarks(ctx, tx, watermarks); err != nil {
			return err
		}
		return tx.Write(ctx, gone.Write, table.Delete(schema.RefusedTable, deliveries...).Write)
	}, func(err error) error { return &ack.UnknownOutcomeError{Key: "pruning", Err: err} })
}

// listOverdue returns a page of the records that pruning leaves behind. Its cursor is a time of expiry, a space and a key.
func (l *Ledger) listOverdue(ctx context.Context, req ack.ListEvidence) (ack.Page, error) {
	expiry, key, _ := strings.Cut(cmp.Or(req.After, "-1"), " ")
	micros, err := strconv.ParseInt(expiry, 10, 64)
	if err != nil || micros < -1 {
		return ack.Page{}, &countersign.MalformedError{Field: "after", Reason: "is not from another page"}
	}
	found := table.Find(evidenceByExpiry, schema.EvidenceRow{ExpiresAt: time.UnixMicro(micros), Key: key})
	found.Limit = table.PageRows
	records, err := readRecords(ctx, l, found)
	if err != nil {
		return ack.Page{}, err
	}
	page := ack.Page{Records: []ack.Record{}}
	for i, r := range records {
		if r.ExpiresAt.After(r.AsOf) {
			break
		}
		if r.IsOverdue() {
			page.Records = append(page.Records, r)
		}
		if len(page.Records) == cmp.Or(req.Limit, ack.DefaultPageLimit) || i == found.Limit-1 {
			page.Next = fmt.Sprintf("%d %s", r.ExpiresAt.UnixMicro(), r.Key)
			break
		}
	}
	return page, nil
}

// A watermark is a property of the store that says up to when the evidence of a scope was pruned. Each scope has its own, so that a
// contract with a short retention does not refuse the messages of one with a long retention.
const WatermarkPrefix = "evidence_pruned/"

// watermarkOf returns the name of the watermark for a record's key. Keys without a scope share one.
func watermarkOf(key string) string {
	scope, _, hasScope := strings.Cut(key, ":")
	if !hasScope {
		return WatermarkPrefix
	}
	return WatermarkPrefix + scope
}

// findWatermarks starts a read of the watermarks that the admissions among the requests depend on.
func findWatermarks(requests []*ledgerRequest) *table.Read[schema.PropertyRow] {
	read := table.Find(schema.PropertyByName)
	asked := map[string]bool{}
	for _, r := range requests {
		if r.admit == nil || r.admit.PublishedAt.IsZero() {
			continue
		}
		if name := watermarkOf(r.key); !asked[name] {
			asked[name] = true
			read.Add(schema.PropertyRow{Name: name})
		}
	}
	return read
}

// parseWatermarks returns the watermarks that a read has found, by name.
func parseWatermarks(read *table.Read[schema.PropertyRow]) (map[string]time.Time, error) {
	watermarks := map[string]time.Time{}
	for row := range read.Each {
		through, err := time.Parse(time.RFC3339Nano, row.Value)
		if err != nil {
			return nil, &store.UnusableError{Reason: fmt.Sprintf("the property %.80q is no time: %v", row.Name, err)}
		}
		watermarks[row.Name] = through
	}
	return watermarks, nil
}

// raiseWatermarks stores the watermarks that are later than the stored ones.
func raiseWatermarks(ctx context.Context, tx driver.Tx, watermarks map[string]time.Time) error {
	names := slices.Sorted(maps.Keys(watermarks))
	read := table.Find(schema.LockProperty)
	for _, name := range names {
		read.Add(schema.PropertyRow{Name: name})
	}
	if err := tx.Read(ctx, &read.Read); err != nil {
		return err
	}
	stored, err := parseWatermarks(read)
	if err != nil {
		return err
	}
	created := table.Insert(schema.PropertyTable)
	raised := table.Put(schema.PropertyTable)
	for _, name := range names {
		row := schema.PropertyRow{Name: name, Value: watermarks[name].UTC().Format(time.RFC3339Nano)}
		before, exists := stored[name]
		switch {
		case !exists: // if another process creates it meanwhile, the transaction is repeated
			created.Add(row)
		case watermarks[name].After(before):
			raised.Add(row)
		}
	}
	return tx.Write(ctx, created.Write, raised.Write)
}

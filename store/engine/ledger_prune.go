package engine

import (
	"cmp"
	"context"
	"time"

	"github.com/countersign/countersign/ack"
	ackrules "github.com/countersign/countersign/ack/rules"
	"github.com/countersign/countersign/store/driver"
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
	over, refused := evidenceByExpiry.find(evidenceRow{ExpiresAt: first}), refusedByExpiry.find(refusedRow{ExpiresAt: first})
	over.Limit, refused.Limit = limit, limit
	if err := l.db.Read(ctx, &refused.Read); err != nil {
		return 0, err
	}
	var deliveries []refusedRow
	for row := range refused.each {
		if !row.ExpiresAt.After(now) {
			deliveries = append(deliveries, row)
		}
	}
	var keys []evidenceRow
	for len(keys)+len(deliveries) < limit {
		if err := l.db.Read(ctx, &over.Read); err != nil {
			return 0, err
		}
		rows := over.rows()
		for _, row := range rows {
			if _, ok := row.prunable(now); ok {
				keys = append(keys, row)
			}
		}
		if len(rows) < limit || rows[len(rows)-1].ExpiresAt.After(now) {
			break
		}
		over = evidenceByExpiry.find(rows[len(rows)-1])
		over.Limit = limit
	}
	keys = keys[:min(len(keys), limit-len(deliveries))]
	return len(keys) + len(deliveries), l.prune(ctx, keys, deliveries, now)
}

// prunable is [ackrules.Prune] for a row. A row that can't be decoded stays, so that Verify reports it.
func (r evidenceRow) prunable(now time.Time) (through time.Time, ok bool) {
	record, err := r.record(now)
	if err != nil {
		return time.Time{}, false
	}
	return ackrules.Prune(record, now)
}

// prune deletes rows, except records that are needed again since they were read.
func (l *Ledger) prune(ctx context.Context, keys []evidenceRow, deliveries []refusedRow, now time.Time) error {
	if len(keys)+len(deliveries) == 0 {
		return nil
	}
	return change(ctx, l.db, func(ctx context.Context, tx driver.Tx) error {
		known := lockEvidence.find(keys...)
		if err := tx.Read(ctx, &known.Read); err != nil {
			return err
		}
		gone := evidenceTable.deletes()
		watermarks := map[string]time.Time{}
		for row := range known.each {
			through, ok := row.prunable(now)
			if !ok {
				continue
			}
			gone.add(row)
			if name := watermarkOf(row.Key); through.After(watermarks[name]) {
				watermarks[name] = through
			}
		}
		if err := raiseWatermarks(ctx, tx, watermarks); err != nil {
			return err
		}
		return tx.Write(ctx, gone.Write, refusedTable.deletes(deliveries...).Write)
	}, func(err error) error { return &ack.UnknownOutcomeError{Key: "pruning", Err: err} })
}

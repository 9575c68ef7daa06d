package ledger

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	evidenceWaiting  = table.NewQuery(schema.EvidenceTable, "", "waiting_at message_key")
	lockFreeEvidence = table.With(lockEvidence, table.SkipLocked)
	setWaiting       = table.Setting(&schema.EvidenceTable.Table, "waiting_at")
)

// listWaiting returns a page of the index of waiting deliveries. Its cursor is a time, a space and a key.
func (l *Ledger) listWaiting(ctx context.Context, req ack.ListEvidence) (ack.Page, error) {
	after := schema.EvidenceRow{WaitingAt: time.UnixMicro(math.MinInt64)}
	if req.After != "" {
		at, key, _ := strings.Cut(req.After, " ")
		micros, err := strconv.ParseInt(at, 10, 64)
		if err != nil || time.UnixMicro(micros).IsZero() {
			return ack.Page{}, &countersign.MalformedError{Field: "after", Reason: "is not from another page"}
		}
		after = schema.EvidenceRow{WaitingAt: time.UnixMicro(micros), Key: key}
	}
	found := table.Find(evidenceWaiting, after)
	found.Limit = cmp.Or(req.Limit, ack.DefaultPageLimit)
	records, err := readRecords(ctx, l, found)
	if err != nil {
		return ack.Page{}, err
	}
	page := ack.Page{Records: []ack.Record{}}
	for _, r := range records {
		if !schema.WaitingAt(r).IsZero() { // else an older release has finished it
			page.Records = append(page.Records, r)
		}
	}
	if len(records) == found.Limit {
		last := found.Row(found.Limit - 1)
		page.Next = fmt.Sprintf("%d %s", last.WaitingAt.UnixMicro(), last.Key)
	}
	return page, nil
}

// RepairWaiting is the port's method of that name. It leaves rows that others have locked.
func RepairWaiting(ctx context.Context, l *Ledger, after string, limit int) error {
	found := table.Find(evidenceAfter, schema.EvidenceRow{Key: after})
	found.Limit = limit
	records, err := readRecords(ctx, l, found)
	if err != nil {
		return err
	}
	var wrong []schema.EvidenceRow
	for i, row := range found.Rows() {
		if row.WaitingAt.IsZero() != schema.WaitingAt(records[i]).IsZero() {
			wrong = append(wrong, row)
		}
	}
	if len(wrong) == 0 {
		return nil
	}
	return txn.Run(ctx, l.db, func(ctx context.Context, tx driver.Tx) error {
		locked := table.Find(lockFreeEvidence, wrong...)
		if err := tx.Read(ctx, &locked.Read); err != nil {
			return err
		}
		repaired := table.Update(schema.EvidenceTable, setWaiting)
		for row := range locked.Each {
			record, err := row.Decode(time.Time{})
			if err != nil {
				return err
			}
			row.WaitingAt = schema.WaitingAt(record)
			repaired.Add(row)
		}
		return tx.Write(ctx, repaired.Write)
	}, func(err error) error { return &ack.UnknownOutcomeError{Key: "repairing", Err: err} })
}

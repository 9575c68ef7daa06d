package ledger

import (
	"cmp"
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	refusedByID  = table.NewQuery(schema.RefusedTable, "message_key delivery", "")
	lockRefusal  = table.With(refusedByID, table.Locked)
	refusedAfter = table.NewQuery(schema.RefusedTable, "", "message_key delivery")
	refusedOf    = table.NewQuery(schema.RefusedTable, "message_key", "delivery")
)

// storeRefused returns the writes that keep deliveries that were not admitted, and adds their labels.
func storeRefused(ctx context.Context, tx driver.Tx, refused []*ledgerRequest, labels *schema.LabelRows, now time.Time) ([]driver.Write, error) {
	if len(refused) == 0 {
		return nil, nil
	}
	known := table.Find(refusedByID)
	retained := table.Put(schema.RefusedTable)
	rows := map[[2]string]*schema.RefusedRow{}
	var order [][2]string
	for _, r := range refused {
		row := schema.RefusedRow{RefusedDelivery: ack.RefusedDelivery{Key: r.key, Delivery: r.admit.Delivery, FirstAt: now}}
		if id := [2]string{row.Key, row.Delivery}; rows[id] == nil {
			rows[id] = &row
			order = append(order, id)
			known.Add(row)
		}
	}
	latest := findLatestRefusals(refused, now)
	if err := tx.Read(ctx, &known.Read, &latest.stored.Read); err != nil {
		return nil, err
	}
	for row := range known.Each {
		rows[[2]string{row.Key, row.Delivery}] = &row
	}
	labelOf := map[*schema.RefusedRow]datasubject.Label{}
	for _, r := range refused {
		row := rows[[2]string{r.key, r.admit.Delivery}]
		labelOf[row] = r.label
		row.Refusal = r.refused
		row.Reason = r.admit.Malformed
		row.KindSum = r.admit.KindSum
		row.LastAt = now
		row.Count++
		if len(r.admit.Fingerprints) > 0 {
			row.Fingerprint = r.admit.Fingerprints[0]
		}
		row.ExpiresAt = time.Time{}
		if keep := r.admit.Terms.KeepFor; keep > 0 {
			row.ExpiresAt = now.Add(keep)
		}
	}
	for _, id := range order {
		retained.Add(*rows[id])
		labels.Add(schema.RefusalLabelKey(*rows[id]), labelOf[rows[id]])
	}
	return []driver.Write{retained.Write, latest.putOutdated(now)}, nil
}

// ListRefusedDeliveries implements [ack.Operations].
func (l *Ledger) ListRefusedDeliveries(ctx context.Context, req ack.ListRefusedDeliveries) (ack.RefusedPage, error) {
	if err := l.check(ctx, req.Check()); err != nil {
		return ack.RefusedPage{}, err
	}
	rows, next, err := l.readRefusedSince(ctx, req)
	if err != nil {
		return ack.RefusedPage{}, err
	}
	if _, err := noteHandled(ctx, l.db, rows); err != nil {
		return ack.RefusedPage{}, err
	}
	page := ack.RefusedPage{Deliveries: []ack.RefusedDelivery{}, Next: next}
	for _, row := range rows {
		page.Deliveries = append(page.Deliveries, row.RefusedDelivery)
	}
	return page, nil
}

func (l *Ledger) readRefused(ctx context.Context, req ack.ListRefusedDeliveries) (rows []schema.RefusedRow, next string, err error) {
	after := schema.RefusedRow{}
	after.Key, after.Delivery = parseRefusedCursor(req.After)
	found := table.Find(refusedAfter, after)
	if req.Key != "" {
		after.Key = req.Key
		found = table.Find(refusedOf, after)
	}
	found.Limit = cmp.Or(req.Limit, ack.DefaultPageLimit)
	if err := l.db.Read(ctx, &found.Read); err != nil {
		return nil, "", err
	}
	rows = found.Rows()
	if len(rows) == found.Limit {
		last := rows[len(rows)-1]
		next = refusedCursor(last.Key, last.Delivery)
	}
	return rows, next, nil
}

// refusedCursor joins a key and a delivery with a newline. If they have newlines of their own, a last line has the key's length.
func refusedCursor(key, delivery string) string {
	cursor := key + "\n" + delivery
	if strings.Count(cursor, "\n") > 1 {
		cursor += "\n" + strconv.Itoa(len(key))
	}
	return cursor
}

// parseRefusedCursor is the inverse of [refusedCursor]. It also takes a key alone.
func parseRefusedCursor(cursor string) (key, delivery string) {
	if strings.Count(cursor, "\n") > 2 {
		last := strings.LastIndex(cursor, "\n")
		if n, err := strconv.Atoi(cursor[last+1:]); err == nil && n >= 0 && n < last {
			return cursor[:n], cursor[n+1 : last]
		}
	}
	key, delivery, _ = strings.Cut(cursor, "\n")
	return key, delivery
}

package ledger

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Refused deliveries can be kept for ever, and no index has their times. So a monitor, which reads only the first
// thousand, could miss a new one. The transaction that stores a refusal therefore also stores its time in a property of
// the consumer. Only alarms depend on that property.

// latestRefusalInterval is how often the property is rewritten at most, so that a flood of refusals in many processes
// does not queue for one row.
const latestRefusalInterval = time.Minute

// latestRefusals are the properties that a batch may have to write.
type latestRefusals struct {
	byName map[string]schema.PropertyRow
	stored *table.Read[schema.PropertyRow]
}

// findLatestRefusals starts a read of the properties for some refused requests.
func findLatestRefusals(refused []*ledgerRequest, now time.Time) latestRefusals {
	latest := latestRefusals{byName: map[string]schema.PropertyRow{}, stored: table.Find(schema.PropertyByName)}
	for _, r := range refused {
		if r.hasOwnAlarm {
			continue
		}
		refusal := deadletter.LatestRefusal{Refusal: string(r.refused), At: now}
		if scope, _, hasScope := strings.Cut(r.key, ":"); hasScope {
			refusal.Consumer = scope
		}
		row := schema.LatestRefusalRow(refusal)
		if _, isAsked := latest.byName[row.Name]; !isAsked {
			latest.byName[row.Name] = row
			latest.stored.Add(row)
		}
	}
	return latest
}

// putOutdated returns the write of the properties that are missing or out of date. Call it after the read.
func (l latestRefusals) putOutdated(now time.Time) driver.Write {
	for row := range l.stored.Each {
		if isRefusalWithin(row, now, latestRefusalInterval) {
			delete(l.byName, row.Name)
		}
	}
	put := table.Put(schema.PropertyTable)
	for _, name := range slices.Sorted(maps.Keys(l.byName)) { // all transactions lock the rows in the same order
		put.Add(l.byName[name])
	}
	return put.Write
}

// isRefusalWithin is false for a damaged property, and for one that a wrong clock has put far into the future.
func isRefusalWithin(row schema.PropertyRow, now time.Time, period time.Duration) bool {
	refusal, isIntact := schema.DecodeLatestRefusal(row)
	return isIntact && now.Sub(refusal.At).Abs() < period
}

// ListLatestRefusals implements [deadletter.Store].
func (l letters) ListLatestRefusals(ctx context.Context, p deadletter.Page) ([]deadletter.LatestRefusal, string, error) {
	rows, next, err := readMarkRows(ctx, l.db, schema.LatestRefusalsPrefix, p)
	var refusals []deadletter.LatestRefusal
	for _, row := range rows {
		if refusal, isIntact := schema.DecodeLatestRefusal(row); isIntact { // Verify reports the others
			refusals = append(refusals, refusal)
		}
	}
	return refusals, next, err
}

// pruneLatestRefusals deletes the properties that no alarm needs any more, among the first thousand.
func pruneLatestRefusals(ctx context.Context, l *Ledger, now time.Time) error {
	isNeeded := func(row schema.PropertyRow) bool { return isRefusalWithin(row, now, deadletter.RefusalShownFor) }
	rows, _, err := readMarkRows(ctx, l.db, schema.LatestRefusalsPrefix, deadletter.Page{Limit: ack.MaxPageLimit})
	rows = slices.DeleteFunc(rows, isNeeded)
	if err != nil || len(rows) == 0 {
		return err
	}
	return letters{l}.change(ctx, "pruning", func(ctx context.Context, tx driver.Tx) error {
		locked := table.Find(schema.LockProperty, rows...)
		if err := tx.Read(ctx, &locked.Read); err != nil {
			return err
		}
		return tx.Write(ctx, table.Delete(schema.PropertyTable, slices.DeleteFunc(locked.Rows(), isNeeded)...).Write)
	})
}

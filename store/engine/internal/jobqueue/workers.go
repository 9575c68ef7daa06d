package jobqueue

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// The rows of remote workers only speed up takeovers. Without its row, a worker is never expired, and its leases end by themselves.
// So deleting a row is always safe.

var lockPropertyIfFree = table.With(schema.LockProperty, table.SkipLocked)

// workersPerPage is how many rows of workers are read at once, and deleted in one transaction.
const workersPerPage = 250

// ReadWorkers returns a page of the properties whose names have a prefix. after is "" for the first page, and next for the last one.
func ReadWorkers(ctx context.Context, db driver.Reader, prefix, after string) (rows []schema.PropertyRow, next string, err error) {
	page := table.Find(schema.PropertiesAfter, schema.PropertyRow{Name: cmp.Or(after, prefix)})
	page.Limit = workersPerPage
	if err := db.Read(ctx, &page.Read); err != nil {
		return nil, "", err
	}
	rows = slices.DeleteFunc(page.Rows(), func(row schema.PropertyRow) bool { return !strings.HasPrefix(row.Name, prefix) })
	if len(rows) == workersPerPage {
		next = rows[len(rows)-1].Name
	}
	return rows, next, nil
}

// EachWorkerPage calls f with the pages of the properties whose names have a prefix, such as [schema.WorkersPrefix].
func EachWorkerPage(ctx context.Context, db driver.Reader, prefix string, f func([]schema.PropertyRow) error) error {
	for after := ""; ; {
		rows, next, err := ReadWorkers(ctx, db, prefix, after)
		if err != nil || len(rows) == 0 {
			return err
		}
		if err := f(rows); err != nil || next == "" {
			return err
		}
		after = next
	}
}

// DropWorkers deletes the rows of the workers that have exactly this scope.
func DropWorkers(ctx context.Context, tx driver.Tx, scope countersign.Scope) error {
	return EachWorkerPage(ctx, tx, schema.WorkersPrefixOf(scope), func(rows []schema.PropertyRow) error {
		return tx.Write(ctx, table.Delete(schema.PropertyTable, rows...).Write)
	})
}

// FindAbandonedWorkers looks at a page of rows. after is "" for the first page, and next for the last one.
func FindAbandonedWorkers(ctx context.Context, db driver.Reader, after string, now time.Time) (abandoned []schema.PropertyRow, next string, err error) {
	rows, next, err := ReadWorkers(ctx, db, schema.WorkersPrefix, after)
	return keepAbandoned(rows, now), next, err
}

// DeleteAbandonedWorkers deletes those of the rows that are still abandoned, and that no transaction holds.
func DeleteAbandonedWorkers(ctx context.Context, tx driver.Tx, rows []schema.PropertyRow, now time.Time) error {
	locked := table.Find(lockPropertyIfFree, rows...)
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return err
	}
	return tx.Write(ctx, table.Delete(schema.PropertyTable, keepAbandoned(locked.Rows(), now)...).Write)
}

func keepAbandoned(rows []schema.PropertyRow, now time.Time) []schema.PropertyRow {
	return slices.DeleteFunc(rows, func(row schema.PropertyRow) bool { return !schema.DecodeWorker(row.Value).IsAbandoned(now) })
}

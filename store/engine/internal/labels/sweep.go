package labels

import (
	"context"
	"slices"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var labelsAfter = table.NewQuery(schema.LabelTable, "", "kind key_a key_b key_c")

// A Change runs body in a transaction.
type Change func(ctx context.Context, body func(ctx context.Context, tx driver.Tx) error) error

// Sweep looks at a page of labels, and deletes those whose records are gone. next is the zero key after the last page.
func Sweep(ctx context.Context, db driver.Reader, change Change, after inspect.LabelledKey, limit int) (next inspect.LabelledKey, err error) {
	page := table.Find(labelsAfter, schema.LabelRow{LabelledKey: after})
	page.Limit = limit
	if err := db.Read(ctx, &page.Read); err != nil || page.Found.Len() == 0 {
		return next, err
	}
	rows := page.Rows()
	if len(rows) == limit {
		next = rows[len(rows)-1].LabelledKey
	}
	orphans, err := orphansAmong(ctx, db, rows)
	if err != nil || len(orphans) == 0 {
		return next, err
	}
	return next, change(ctx, func(ctx context.Context, tx driver.Tx) error { return deleteOrphans(ctx, tx, orphans) })
}

// deleteOrphans locks labels whose records were gone, and deletes those that still have none.
func deleteOrphans(ctx context.Context, tx driver.Tx, orphans []schema.LabelRow) error {
	held := table.Find(lockLabel, orphans...)
	if err := tx.Read(ctx, &held.Read); err != nil {
		return err
	}
	gone, err := orphansAmong(ctx, tx, held.Rows()) // an id can have been used again since
	if err != nil {
		return err
	}
	return tx.Write(ctx, table.Delete(schema.LabelTable, gone...).Write)
}

func orphansAmong(ctx context.Context, db driver.Reader, rows []schema.LabelRow) ([]schema.LabelRow, error) {
	found, err := readRecords(ctx, db, rows)
	return slices.DeleteFunc(rows, func(row schema.LabelRow) bool {
		_, isNeeded := found[row.LabelledKey]
		return isNeeded || !row.Kind.IsKnown()
	}), err
}

package backfill

import (
	"context"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A rowRepair updates the wrong rows of a table, if each row alone tells whether it is wrong.
type rowRepair[R any] struct {
	table       *table.Table[R]
	after, lock *table.Query[R]
	set         *driver.Change
	fix         func(row *R) (wasWrong bool)
}

// page repairs the page after a row, and returns its last row.
func (r rowRepair[R]) page(ctx context.Context, db driver.Driver, after R) (last R, isLast bool, err error) {
	page := table.Find(r.after, after)
	page.Limit = pageRows
	if err := db.Read(ctx, &page.Read); err != nil || page.Found.Len() == 0 {
		return after, true, err
	}
	if wrong := r.fixed(page); len(wrong) > 0 {
		err = change(ctx, db, func(ctx context.Context, tx driver.Tx) error {
			locked := table.Find(r.lock, wrong...)
			if err := tx.Read(ctx, &locked.Read); err != nil {
				return err
			}
			return tx.Write(ctx, table.Update(r.table, r.set, r.fixed(locked)...).Write)
		})
	}
	return page.Row(page.Found.Len() - 1), page.Found.Len() < pageRows, err
}

// fixed returns the wrong rows of a read as they should be.
func (r rowRepair[R]) fixed(read *table.Read[R]) (rows []R) {
	for row := range read.Each {
		if r.fix(&row) {
			rows = append(rows, row)
		}
	}
	return rows
}

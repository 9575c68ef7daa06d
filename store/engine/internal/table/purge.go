package table

import "github.com/countersign/countersign/store/driver"

// AtMost returns a bound for a column. value has the column's stored type.
func AtMost[R any](t *Table[R], column string, value any) driver.Bound {
	return driver.Bound{Column: Positions(&t.Table, column)[0], Value: value}
}

// Purge returns the deletion of those rows of a read that are within the bounds. The read then has the deleted rows.
func (r *Read[R]) Purge(bounds ...driver.Bound) driver.Purge {
	return driver.Purge{Read: &r.Read, AtMost: bounds}
}

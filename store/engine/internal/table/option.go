package table

import "github.com/countersign/countersign/store/driver"

// An Option changes a query while it is declared. The fields of [driver.Query] say exactly what each one means.
type Option func(*driver.Query)

// Show returns only these columns.
func Show(columns string) Option {
	return func(q *driver.Query) { q.Columns = Positions(q.Table, columns) }
}

// MaxBytes ends a read with the row that exceeds this size.
func MaxBytes(size int) Option {
	return func(q *driver.Query) { q.MaxBytes = size }
}

// Reversed returns the greatest row first.
func Reversed(q *driver.Query) { q.Descending = true }

// Merged returns the rows of all look-ups in one order.
func Merged(q *driver.Query) { q.Merged = true }

// Locked locks the rows that are found.
func Locked(q *driver.Query) { q.Lock = true }

// SkipLocked makes a [Locked] query leave out the rows that another transaction has locked.
func SkipLocked(q *driver.Query) { q.Skip = true }

// Confirmed makes reads wait until what they have found is durable: see [driver.Query].Durable. Use it for what callers acknowledge or
// send out. Don't use it to look for work or to count it, so that polls and health checks go on while a standby is away. A query that is
// derived from a confirmed one does not wait.
func Confirmed(q *driver.Query) { q.Durable = true }

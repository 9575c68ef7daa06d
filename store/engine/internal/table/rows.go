package table

import (
	"slices"
	"unsafe"

	"github.com/countersign/countersign/store/driver"
)

// A Read is a [driver.Read] with typed rows.
type Read[R any] read

type read struct {
	Order, Shown, Single, Cut hidden

	driver.Read
	query *query
}

// Find starts a read. Each row is a look-up: only the columns count that the query is
// made for.
func Find[R any](q *Query[R], rows ...R) *Read[R] {
	return (*Read[R])((*query)(q).find(rowSlice{unsafe.Pointer(unsafe.SliceData(rows)), len(rows)}))
}

//go:noinline
func (q *query) find(lookUps rowSlice) *read {
	r := &read{Read: driver.Read{Query: &q.Query, LookUps: driver.Rows{Width: len(q.given)}}, query: q}
	r.add(lookUps)
	return r
}

// Typed gives typed access to what an untyped read of a table has found.
func Typed[R any](t *Table[R], found driver.Read) *Read[R] {
	return &Read[R]{Read: found, query: (*query)(t.AllRows)}
}

// Add adds a look-up.
func (r *Read[R]) Add(row R) { (*read)(r).add(rowSlice{unsafe.Pointer(&row), 1}) }

//go:noinline
func (r *read) add(lookUps rowSlice) { r.query.codec.encode(&r.LookUps, r.query.given, lookUps) }

// Expect adds a row to what was found, for a read that is not carried out but checked.
func Expect[R any](r *Read[R], row R) {
	r.Found.Width = len(r.Read.Shown())
	r.query.codec.encode(&r.Found, r.Read.Shown(), oneRow(unsafe.Pointer(&row)))
}

// Rows returns what was found.
func (r *Read[R]) Rows() []R {
	all := make([]R, r.Found.Len())
	r.query.codec.decode(&r.Read, 0, rowSlice{unsafe.Pointer(unsafe.SliceData(all)), len(all)})
	return all
}

// Each iterates over what was found.
func (r *Read[R]) Each(yield func(R) bool) {
	for i := range r.Found.Len() {
		if !yield(r.Row(i)) {
			return
		}
	}
}

// Row returns one of the rows that were found.
func (r *Read[R]) Row(n int) (row R) {
	r.query.codec.decode(&r.Read, n, rowSlice{unsafe.Pointer(&row), 1})
	return row
}

// LookUp returns the values that a query takes from a row.
func LookUp[R any](q *Query[R], row R) []any {
	values := driver.Rows{Width: len(q.given)}
	q.codec.encode(&values, q.given, oneRow(unsafe.Pointer(&row)))
	return values.Values
}

// AtMost returns a bound for a column. value has the column's stored type.
func AtMost[R any](t *Table[R], column string, value any) driver.Bound {
	return driver.Bound{Column: Positions(&t.Table, column)[0], Value: value}
}

// Purge returns the deletion of those rows of a read that are within the bounds. The read then has the deleted rows.
func (r *Read[R]) Purge(bounds ...driver.Bound) driver.Purge {
	return driver.Purge{Read: &r.Read, AtMost: bounds}
}

// A Write is a [driver.Write] with typed rows.
type Write[R any] write

type write struct {
	Given, Len, Row hidden

	driver.Write
	codec *codec
	given []int // see [driver.Change]
}

// A writer has the changes that every table has.
type writer struct {
	codec                  *codec
	inserts, puts, deletes driver.Change
}

func newWriter(t *driver.Table, codec *codec) writer {
	return writer{
		codec:   codec,
		inserts: driver.Change{Kind: driver.Insert, Table: t},
		puts:    driver.Change{Kind: driver.Put, Table: t},
		deletes: driver.Change{Kind: driver.Delete, Table: t},
	}
}

// start returns a value, so that a write can stay on the stack of whoever has asked for it.
//
//go:noinline
func (t *writer) start(c *driver.Change, rows rowSlice) write {
	given := c.Given()
	w := write{codec: t.codec, given: given, Write: driver.Write{Change: c, Rows: driver.Rows{Width: len(given)}}}
	w.add(rows)
	return w
}

// Update sets columns of rows that exist. c is a change that [Setting] has made.
func Update[R any](t *Table[R], c *driver.Change, rows ...R) *Write[R] {
	return new(Write[R](t.writer.start(c, rowSlice{unsafe.Pointer(unsafe.SliceData(rows)), len(rows)})))
}

// Insert adds new rows.
func Insert[R any](t *Table[R], rows ...R) *Write[R] {
	return new(Write[R](t.writer.start(&t.writer.inserts, rowSlice{unsafe.Pointer(unsafe.SliceData(rows)), len(rows)})))
}

// Put adds rows, or replaces those with the same key.
func Put[R any](t *Table[R], rows ...R) *Write[R] {
	return new(Write[R](t.writer.start(&t.writer.puts, rowSlice{unsafe.Pointer(unsafe.SliceData(rows)), len(rows)})))
}

// Delete deletes the rows with the same keys.
func Delete[R any](t *Table[R], rows ...R) *Write[R] {
	return new(Write[R](t.writer.start(&t.writer.deletes, rowSlice{unsafe.Pointer(unsafe.SliceData(rows)), len(rows)})))
}

// Setting is a change that sets columns of rows that exist.
func Setting(t *driver.Table, columns string) *driver.Change {
	return &driver.Change{Kind: driver.Update, Table: t, Set: Positions(t, columns)}
}

// Grow makes room for n more rows.
func Grow(w *driver.Write, n int) { w.Values = slices.Grow(w.Values, n*w.Width) }

// Add adds a row.
func (w *Write[R]) Add(row R) { (*write)(w).add(rowSlice{unsafe.Pointer(&row), 1}) }

//go:noinline
func (w *write) add(rows rowSlice) { w.codec.encode(&w.Rows, w.given, rows) }

// FirstKey returns the first column of a row, which must be an integer.
func FirstKey[R any](t *Table[R], row *R) int64 {
	return t.AllRows.codec.fields[0].integer(unsafe.Pointer(row))
}

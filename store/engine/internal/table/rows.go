package table

import (
	"slices"
	"unsafe"

	"github.com/countersign/countersign/store/driver"
)

// A Read is a query with its search keys and its results, like a [driver.Read], but with rows of the struct type R.
type Read[R any] read

// read is the part of [Read] that is not generic, so that it is compiled only once.
type read struct {
	Order, Shown, Single, Cut hidden

	driver.Read
	query *query
}

// Find prepares a read with one look-up for each of the given rows, and sends nothing yet. The rows are search keys:
// only the columns that the query matches on are used.
func Find[R any](q *Query[R], rows ...R) *Read[R] {
	return (*Read[R])((*query)(q).find(rowSlice{unsafe.Pointer(unsafe.SliceData(rows)), len(rows)}))
}

//go:noinline
func (q *query) find(lookUps rowSlice) *read {
	r := &read{Read: driver.Read{Query: &q.Query, LookUps: driver.Rows{Width: len(q.given)}}, query: q}
	r.add(lookUps)
	return r
}

// Typed wraps an untyped read of a table, so that its results can be decoded as rows of type R.
func Typed[R any](t *Table[R], found driver.Read) *Read[R] {
	return &Read[R]{Read: found, query: (*query)(t.AllRows)}
}

// Add adds one more search key to the read. It uses only those columns of row that the query matches on.
func (r *Read[R]) Add(row R) { (*read)(r).add(rowSlice{unsafe.Pointer(&row), 1}) }

//go:noinline
func (r *read) add(lookUps rowSlice) { r.query.codec.encode(&r.LookUps, r.query.given, lookUps) }

// Expect sets the row that the read r is expected to find, without running the query. It adds row to r's results. Pass
// r to the driver as the condition of a write, and the driver compares row with the database.
func Expect[R any](r *Read[R], row R) {
	r.Found.Width = len(r.Read.Shown())
	r.query.codec.encode(&r.Found, r.Read.Shown(), oneRow(unsafe.Pointer(&row)))
}

// Rows decodes and returns all rows that the read has found.
func (r *Read[R]) Rows() []R {
	all := make([]R, r.Found.Len())
	r.query.codec.decode(&r.Read, 0, rowSlice{unsafe.Pointer(unsafe.SliceData(all)), len(all)})
	return all
}

// Each iterates over the rows that the read has found, and decodes one at a time.
func (r *Read[R]) Each(yield func(R) bool) {
	for i := range r.Found.Len() {
		if !yield(r.Row(i)) {
			return
		}
	}
}

// Row decodes and returns the row with the index n among those that the read has found.
func (r *Read[R]) Row(n int) (row R) {
	r.query.codec.decode(&r.Read, n, rowSlice{unsafe.Pointer(&row), 1})
	return row
}

// LookUp returns the search key with which the query q would find row. The key has row's values in the columns that q
// matches on, converted to driver values.
func LookUp[R any](q *Query[R], row R) []any {
	values := driver.Rows{Width: len(q.given)}
	q.codec.encode(&values, q.given, oneRow(unsafe.Pointer(&row)))
	return values.Values
}

// AtMost returns the condition "column <= value", which restricts the rows that [Read.Purge] deletes. value must have
// the column's stored type.
func AtMost[R any](t *Table[R], column string, value any) driver.Bound {
	return driver.Bound{Column: Positions(&t.Table, column)[0], Value: value}
}

// Purge prepares a DELETE of the rows that the read r selects. bounds can restrict these rows further. After the driver
// has run the delete, r's results are the deleted rows.
func (r *Read[R]) Purge(bounds ...driver.Bound) driver.Purge {
	return driver.Purge{Read: &r.Read, AtMost: bounds}
}

// A Write is an insert, upsert, update or delete of rows, like a [driver.Write], but with rows of the struct type R.
type Write[R any] write

// write is the part of [Write] that is not generic, so that it is compiled only once.
type write struct {
	Given, Len, Row hidden

	driver.Write
	codec *codec
	given []int // the positions of the columns that each row supplies: see [driver.Change.Given]
}

// A writer holds the definitions of a table's insert, upsert and delete statements. They are created once for each
// table, so that drivers can cache the statements.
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

// start returns a new write of the given rows; more can be added later. c says whether it inserts, upserts, updates or
// deletes them. The write is returned by value, so that it can stay on the caller's stack.
//
//go:noinline
func (t *writer) start(c *driver.Change, rows rowSlice) write {
	given := c.Given()
	w := write{codec: t.codec, given: given, Write: driver.Write{Change: c, Rows: driver.Rows{Width: len(given)}}}
	w.add(rows)
	return w
}

// Update returns a write that sets some columns of existing rows. c names the columns, and comes from [Setting].
func Update[R any](t *Table[R], c *driver.Change, rows ...R) *Write[R] {
	return new(Write[R](t.writer.start(c, rowSlice{unsafe.Pointer(unsafe.SliceData(rows)), len(rows)})))
}

// Insert returns a write that adds new rows. It fails if a row's key exists.
func Insert[R any](t *Table[R], rows ...R) *Write[R] {
	return new(Write[R](t.writer.start(&t.writer.inserts, rowSlice{unsafe.Pointer(unsafe.SliceData(rows)), len(rows)})))
}

// Put returns a write that adds rows, or replaces those with the same key.
func Put[R any](t *Table[R], rows ...R) *Write[R] {
	return new(Write[R](t.writer.start(&t.writer.puts, rowSlice{unsafe.Pointer(unsafe.SliceData(rows)), len(rows)})))
}

// Delete returns a write that deletes the rows with the keys of the given ones.
func Delete[R any](t *Table[R], rows ...R) *Write[R] {
	return new(Write[R](t.writer.start(&t.writer.deletes, rowSlice{unsafe.Pointer(unsafe.SliceData(rows)), len(rows)})))
}

// Setting declares which columns of t an [Update] sets. columns has their names, separated by spaces.
func Setting(t *driver.Table, columns string) *driver.Change {
	return &driver.Change{Kind: driver.Update, Table: t, Set: Positions(t, columns)}
}

// Grow allocates space for n more rows in a write.
func Grow(w *driver.Write, n int) { w.Values = slices.Grow(w.Values, n*w.Width) }

// Add adds a row to the write. It encodes the row at once.
func (w *Write[R]) Add(row R) { (*write)(w).add(rowSlice{unsafe.Pointer(&row), 1}) }

//go:noinline
func (w *write) add(rows rowSlice) { w.codec.encode(&w.Rows, w.given, rows) }

// FirstKey returns the value of a row's first primary key column, which must be an integer column.
func FirstKey[R any](t *Table[R], row *R) int64 {
	return t.AllRows.codec.fields[0].integer(unsafe.Pointer(row))
}

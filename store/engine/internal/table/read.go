package table

import (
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

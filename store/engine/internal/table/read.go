package table

import "github.com/countersign/countersign/store/driver"

// A Read is a [driver.Read] with typed rows.
type Read[R any] struct {
	driver.Read
	query *Query[R]
}

// Find starts a read. Each row is a look-up: only the columns count that the query is
// made for.
func (q *Query[R]) Find(rows ...R) *Read[R] {
	r := &Read[R]{Read: driver.Read{Query: &q.Query, LookUps: driver.Rows{Width: len(q.given)}}, query: q}
	for _, row := range rows {
		r.Add(row)
	}
	return r
}

// Typed gives typed access to what an untyped read of the table has found.
func (t *Table[R]) Typed(read driver.Read) *Read[R] {
	return &Read[R]{Read: read, query: t.AllRows}
}

// Add adds a look-up.
func (r *Read[R]) Add(row R) {
	r.query.codec.encode(&r.LookUps, r.query.given, fill(r.query.codec, &row))
}

// Expect adds a row to what was found, for a read that is not carried out but checked.
func (r *Read[R]) Expect(row R) {
	r.Found.Width = len(r.Shown())
	r.query.codec.encode(&r.Found, r.Shown(), fill(r.query.codec, &row))
}

// Rows returns what was found.
func (r *Read[R]) Rows() []R {
	all := make([]R, r.Found.Len())
	for i := range all {
		all[i] = r.Row(i)
	}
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
	c := r.query.codec
	b := fill(c, &row)
	c.decode(&r.Read, n, b)
	row = *b.row.(*R)
	c.buffers.Put(b)
	return row
}

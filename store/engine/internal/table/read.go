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
func (r *Read[R]) Add(row R) { r.query.table.encode(&r.LookUps, r.query.given, &row) }

// Rows returns what was found.
func (r *Read[R]) Rows() []R {
	all := make([]R, 0, r.Found.Len())
	for row := range r.Each {
		all = append(all, row)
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
	b := r.query.table.buffer()
	values := r.Found.Row(n)
	defer r.query.table.buffers.Put(b)
	b.row = row
	for i, column := range r.Shown() {
		if values[i] != nil {
			setField(b.fields[column], values[i])
		} else if f, ok := b.fields[column].(*[]byte); ok && !r.Table.Columns[column].Optional {
			*f = []byte{} // some databases return nil for no bytes
		}
	}
	return b.row
}

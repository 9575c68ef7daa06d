package table

import (
	"context"
	"iter"
	"math"
	"slices"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/driver"
)

// PageRows is how many rows a scan reads in one call.
const PageRows = 1_000

// smallPageRows is for the scans of verify and export, so that they need about as much memory for a large store as for a small one.
const smallPageRows = 250

// ScanOf returns the query for all rows of a table, in the order of the primary key.
func ScanOf(t *driver.Table) *driver.Query {
	return &driver.Query{Table: t, After: t.Key, MaxBytes: eventlog.MaxPageBytes}
}

// Lowest returns values that are lower than those of every key. If first is given, the key begins with that or a greater
// number.
func Lowest(t *driver.Table, first int64) []any {
	values := make([]any, t.Key)
	for i := range values {
		switch t.Columns[i].Type {
		case driver.Integer:
			values[i] = int64(math.MinInt64)
		case driver.Text:
			values[i] = ""
		default:
			values[i] = []byte{}
		}
	}
	if t.Columns[0].Type == driver.Integer && first > math.MinInt64 {
		values[0] = first
		if t.Key == 1 {
			values[0] = first - 1
		}
	}
	return values
}

// A Scan reads a table page by page.
type Scan[R any] struct {
	Table *Table[R]
	query *Query[R]
	after []any // the key of the last row
	limit int
	page  []R
	end   bool
}

// NewScan starts a scan. If the key begins with a number, it skips the rows below first.
func NewScan[R any](t *Table[R], first int64) *Scan[R] {
	return &Scan[R]{Table: t, query: t.AllRows, after: Lowest(&t.Table, first), limit: smallPageRows}
}

// Next returns the next row, or nil at the end. It is read again by the next call, unless take is called.
func (s *Scan[R]) Next(ctx context.Context, r driver.Reader) (*R, error) {
	if len(s.page) == 0 && !s.end {
		s.page = nil // frees the last page
		read := Find(s.query)
		read.LookUps.Values = s.after
		read.Limit = s.limit
		if err := r.Read(ctx, &read.Read); err != nil {
			return nil, err
		}
		s.page = read.Rows()
		if read.Found.Len() > 0 {
			s.after = lastKey(&read.Read)
		}
		s.end = len(s.page) == 0
	}
	if s.end {
		return nil, nil
	}
	return &s.page[0], nil
}

// lastKey returns a copy of the last row's key. A slice of the row would keep the whole page in memory.
func lastKey(page *driver.Read) []any {
	return slices.Clone(page.Found.Row(page.Found.Len() - 1)[:page.Table.Key])
}

// Take moves past the row that Next has returned.
func (s *Scan[R]) Take() { s.page = s.page[1:] }

// Each calls f for all rows of a table.
func Each[R any](ctx context.Context, r driver.Reader, t *Table[R], f func(row R)) error {
	s := NewScan(t, math.MinInt64)
	s.limit = PageRows
	for {
		row, err := s.Next(ctx, r)
		if row == nil || err != nil {
			return err
		}
		f(*row)
		s.Take()
	}
}

// Rows returns the untyped rows of a table, in the order of the primary key.
func Rows(ctx context.Context, db driver.Reader, t *driver.Table) iter.Seq2[[]any, error] {
	return func(yield func([]any, error) bool) {
		for after, query := Lowest(t, math.MinInt64), ScanOf(t); ; {
			read := driver.Read{Query: query, LookUps: driver.Rows{Width: t.Key, Values: after}, Limit: smallPageRows}
			if err := db.Read(ctx, &read); err != nil {
				yield(nil, err)
				return
			}
			n := read.Found.Len()
			for i := range n {
				if !yield(read.Found.Row(i), nil) {
					return
				}
			}
			if n == 0 {
				return
			}
			after = lastKey(&read)
		}
	}
}

// EachPage calls f with the pages that a query finds after a row. The query must return the columns that it looks up.
func EachPage[R any](ctx context.Context, r driver.Reader, q *Query[R], after R, f func(*Read[R]) error) error {
	for {
		page := Find(q, after)
		page.Limit = PageRows
		if err := r.Read(ctx, &page.Read); err != nil {
			return err
		}
		if err := f(page); err != nil || page.Found.Len() < PageRows {
			return err
		}
		after = page.Row(PageRows - 1)
	}
}

// Get returns what a query finds, up to limit rows for each look-up unless that is 0. Without look-ups it reads
// nothing.
func Get[R any](ctx context.Context, r driver.Reader, q *Query[R], limit int, lookUps ...R) ([]R, error) {
	if len(lookUps) == 0 {
		return nil, nil
	}
	read := Find(q, lookUps...)
	read.Limit = limit
	if err := r.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	return read.Rows(), nil
}

package engine

import (
	"context"
	"iter"
	"math"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/driver"
)

// rowsAtOnce is how many rows a scan reads in one call.
const rowsAtOnce = 1_000

// scanOf returns the query for all rows of a table, in the order of the primary key.
func scanOf(t *driver.Table) *driver.Query {
	return &driver.Query{Table: t, After: t.Key, MaxBytes: eventlog.MaxPageBytes}
}

// lowest returns values that are lower than those of every key. If first is given, the key begins with that or a greater
// number.
func lowest(t *driver.Table, first int64) []any {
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
		if values[0] = first; t.Key == 1 {
			values[0] = first - 1
		}
	}
	return values
}

// A scan reads a table page by page.
type scan[R any] struct {
	table *table[R]
	query *query[R]
	after []any // the key of the last row
	page  []R
	end   bool
}

func newScan[R any](t *table[R], first int64) *scan[R] {
	return &scan[R]{table: t, query: t.scans, after: lowest(&t.Table, first)}
}

// next returns the next row, or nil at the end. It is read again by the next call, unless take is called.
func (s *scan[R]) next(ctx context.Context, r driver.Reader) (*R, error) {
	if len(s.page) == 0 && !s.end {
		read := s.query.find()
		read.LookUps.Values, read.Limit = s.after, rowsAtOnce
		if err := r.Read(ctx, &read.Read); err != nil {
			return nil, err
		}
		s.page = read.rows()
		if n := read.Found.Len(); n > 0 {
			s.after = read.Found.Row(n - 1)[:s.table.Key]
		}
		s.end = len(s.page) == 0
	}
	if s.end {
		return nil, nil
	}
	return &s.page[0], nil
}

func (s *scan[R]) take() { s.page = s.page[1:] }

// each calls f for all rows of a table.
func each[R any](ctx context.Context, r driver.Reader, t *table[R], f func(row R)) error {
	s := newScan(t, math.MinInt64)
	for {
		row, err := s.next(ctx, r)
		if row == nil || err != nil {
			return err
		}
		f(*row)
		s.take()
	}
}

// Rows returns all rows of a table, in the order of the primary key. It is for tools that copy or inspect a store.
func Rows(ctx context.Context, s Store, t *driver.Table) iter.Seq2[[]any, error] {
	return allRows(ctx, DriverOf(s), t)
}

// allRows returns the untyped rows of a table, in the order of the primary key.
func allRows(ctx context.Context, db driver.Reader, t *driver.Table) iter.Seq2[[]any, error] {
	return func(yield func([]any, error) bool) {
		for after, query := lowest(t, math.MinInt64), scanOf(t); ; {
			read := driver.Read{Query: query, LookUps: driver.Rows{Width: t.Key, Values: after}, Limit: rowsAtOnce}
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
			after = read.Found.Row(n - 1)[:t.Key]
		}
	}
}

// eachPage calls f with the pages that a query finds after a row. The query must return the columns that it looks up.
func eachPage[R any](ctx context.Context, r driver.Reader, q *query[R], after R, f func(*reading[R]) error) error {
	for {
		page := q.find(after)
		page.Limit = rowsAtOnce
		if err := r.Read(ctx, &page.Read); err != nil {
			return err
		}
		if err := f(page); err != nil || page.Found.Len() < rowsAtOnce {
			return err
		}
		after = page.row(rowsAtOnce - 1)
	}
}

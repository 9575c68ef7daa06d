package table

import (
	"context"
	"slices"

	"github.com/countersign/countersign/store/driver"
)

// A Merge reads the first rows of many ranges of an index in one order. Unlike [driver.Query].Merged it suits thousands of ranges: it
// reads one row of each, and more only of those that can still add to the result.
type Merge[R any, K comparable] struct {
	Query   *Query[R]
	RangeOf func(R) K        // names the range of a row, and of a look-up
	Compare func(a, b R) int // agrees with the query's order inside a range
	Within  func(R) bool     // is false from the first row on at which a range ends; nil is always true
	Until   int64            // the hint [driver.Read].Until for all ranges; 0 is none
}

// A mergedRange is what was read of one range.
type mergedRange[R any] struct {
	lookUp  R
	rows    []*R // rows are large, and are sorted in each round
	hasMore bool
}

// First returns the first n rows that the look-ups find. The number of reads grows with the logarithm of n.
func (m Merge[R, K]) First(ctx context.Context, db driver.Reader, lookUps []R, n int) ([]R, error) {
	ranges := make([]*mergedRange[R], len(lookUps))
	for i, lookUp := range lookUps {
		ranges[i] = &mergedRange[R]{lookUp: lookUp}
	}
	var first []*R
	lastRead := []R{}
	limit := 0
	for open := ranges; len(open) > 0; {
		limit = min(n, max(1, 4*limit, 2*n/len(open)))
		var err error
		if lastRead, err = m.read(ctx, db, open, limit); err != nil {
			return nil, err
		}
		first = m.sorted(ranges)
		first = first[:min(n, len(first))]
		open = slices.DeleteFunc(slices.Clone(ranges), func(r *mergedRange[R]) bool {
			return !r.hasMore || len(first) == n && m.Compare(*r.rows[len(r.rows)-1], *first[n-1]) >= 0
		})
	}
	if isPrefix(first, lastRead) { // as when only one range has rows
		return lastRead[:len(first):len(first)], nil
	}
	rows := make([]R, len(first))
	for i, row := range first {
		rows[i] = *row
	}
	return rows, nil
}

// isPrefix reports whether some pointers point to the first rows of a slice, in their order.
func isPrefix[R any](pointers []*R, rows []R) bool {
	for i, p := range pointers {
		if i == len(rows) || p != &rows[i] {
			return false
		}
	}
	return true
}

// read reads ranges from their beginning. It returns the rows that the ranges then point to.
func (m Merge[R, K]) read(ctx context.Context, db driver.Reader, ranges []*mergedRange[R], limit int) ([]R, error) {
	read := Find(m.Query)
	read.Limit = limit
	byKey := make(map[K]*mergedRange[R], len(ranges))
	for _, r := range ranges {
		r.rows = nil
		r.hasMore = false
		byKey[m.RangeOf(r.lookUp)] = r
		read.Add(r.lookUp)
		if m.Until != 0 {
			read.Until = append(read.Until, m.Until)
		}
	}
	if err := db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	rows := read.Rows()
	for i, row := range rows {
		if m.Within == nil || m.Within(row) {
			r := byKey[m.RangeOf(row)]
			r.rows = append(r.rows, &rows[i])
			r.hasMore = len(r.rows) == limit
		}
	}
	return rows, nil
}

// sorted returns the rows of all ranges. A row that has moved to another range between two reads is there once.
func (m Merge[R, K]) sorted(ranges []*mergedRange[R]) []*R {
	var all []*R
	for _, r := range ranges {
		all = append(all, r.rows...)
	}
	slices.SortFunc(all, func(a, b *R) int { return m.Compare(*a, *b) })
	return slices.CompactFunc(all, func(a, b *R) bool { return m.Compare(*a, *b) == 0 })
}

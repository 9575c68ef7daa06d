package mongo

import (
	"context"
	"math"
	"slices"
	"strings"

	"github.com/countersign/countersign/store/driver"
)

// A query has one limit, so a range with a limit of its own needs a query of its own. But if a read has more ranges than one
// command takes (union.go), as for the triggers of all tenants, most of them are empty or short. So one query reads a window of
// ranges in the order of the index, and the next one goes on where its limit has ended it.

const (
	manyRanges    = 32     // of a read, from which they share queries
	firstWindow   = 64     // ranges in the first query; the later ones have twice as many, while that wastes nothing
	widestWindow  = 1_000  // ranges in a query
	mostDocuments = 10_000 // that a window returns, unless one range may return more
)

// findManyRanges carries out the finds of reads that have many ranges with a limit. It returns the other finds.
func (s *Store) findManyRanges(ctx context.Context, finds []*find, reads []*driver.Read, rows [][]found) ([]*find, error) {
	if len(finds) < manyRanges {
		return finds, nil
	}
	for n, r := range reads {
		if r.LookUps.Len() < manyRanges || r.Limit == 0 || r.Single() || r.Lock || r.MaxBytes > 0 {
			continue
		}
		isOfRead := func(f *find) bool { return f.order != 0 && f.spans[0].read == n }
		var spans []span
		for _, f := range finds {
			if isOfRead(f) {
				spans = append(spans, upToNext(f.spans[0], r))
			}
		}
		slices.SortFunc(spans, func(a, b span) int { return strings.Compare(a.low, b.low) })
		if hasOverlap(spans) {
			continue
		}
		if r.Descending {
			slices.Reverse(spans)
		}
		if err := s.findInWindows(ctx, spans, reads, rows); err != nil {
			return nil, err
		}
		finds = slices.DeleteFunc(slices.Clone(finds), isOfRead) // the caller can try its finds again
	}
	return finds, nil
}

// upToNext lets the range of an integer end where that of the next integer begins. No row lies between them.
func upToNext(s span, r *driver.Read) span {
	if r.Equal == 0 {
		return s
	}
	given := slices.Clone(r.LookUps.Row(s.of)[:r.Equal])
	if last, ok := given[r.Equal-1].(int64); ok && last < math.MaxInt64 {
		given[r.Equal-1] = last + 1
		s.high = placeOf(r.Table, given...)
	}
	return s
}

// joinAdjacent makes one range of those that follow each other without a gap. The server's work grows with their number.
func joinAdjacent(spans []span) (joined []span) {
	for _, s := range spans {
		if last := len(joined) - 1; last >= 0 && joined[last].high == s.low {
			joined[last].high = s.high
		} else {
			joined = append(joined, s)
		}
	}
	return joined
}

func hasOverlap(sorted []span) bool {
	for i := 1; i < len(sorted); i++ {
		if sorted[i].low < sorted[i-1].high {
			return true
		}
	}
	return false
}

// findInWindows finds the rows of the ranges of one read, which are sorted in its direction. The window shrinks where ranges have
// more rows than their limit, so that few rows are read in vain. Each query finishes at least one range.
func (s *Store) findInWindows(ctx context.Context, spans []span, reads []*driver.Read, rows [][]found) error {
	n := spans[0].read
	r := reads[n]
	for width := firstWindow; len(spans) > 0; {
		window := spans[:min(width, len(spans))]
		f := &find{collection: s.collectionOf(r.Table), field: fieldOf(r.Query), spans: window, order: 1}
		if r.Descending {
			f.order = -1
		}
		f.limit = max(r.Limit, min(r.Limit*len(window), mostDocuments))
		got := make([][]found, len(reads))
		if err := s.findSome(ctx, f, reads, got); err != nil {
			return err
		}
		kept, finished := limitEach(got[n], window, r.Limit, len(got[n]) == f.limit)
		rows[n] = append(rows[n], kept...)
		spans = spans[finished:]
		width = finished
		if finished == len(window) {
			width = min(2*finished, widestWindow)
		}
	}
	return nil
}

// limitEach returns at most limit rows of each range that a query has finished, and the number of these ranges. isCut says that
// the query's own limit has ended it.
func limitEach(rows []found, window []span, limit int, isCut bool) (kept []found, finished int) {
	for _, one := range window {
		n := 0
		for n < len(rows) && rows[n].of == one.of {
			n++
		}
		if isCut && n == len(rows) && n < limit {
			break
		}
		kept = append(kept, rows[:min(n, limit)]...)
		rows = rows[n:]
		finished++
	}
	return kept, finished
}

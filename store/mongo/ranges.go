package mongo

import (
	"context"
	"math"
	"slices"
	"strings"

	"github.com/countersign/countersign/store/driver"
)

// A query has one limit, so a range with a limit of its own needs a query of its own. But if a read has many ranges,
// as for the triggers of all tenants, most of them are empty or short. So one query reads a window of ranges in the
// order of the index, and the next one goes on where its limit has ended it. A range in a window costs the server
// about a tenth of a query, or of a part of a union.

const (
	manyRanges    = 32     // of a read, from which they share queries
	firstWindow   = 96     // ranges in the first query, which are enough for the poll of a small scope
	narrowWindow  = 8      // ranges, up to which several windows share a command
	minCuts       = 3      // windows that have reached their limit, before several share a command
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

// findInWindows finds the rows of the ranges of one read, which are sorted in its direction.
//
//   - Each window finishes at least one range. The next one is twice as wide as what it has finished, so that few rows
//     are read in vain where ranges have more rows than their limit.
//   - Such a long range cuts its window off, and so costs a round trip. If long ranges turn out to be close together,
//     as when all job kinds have a backlog, a command gets several windows that are as wide as their average distance.
//     The number of windows grows with the cuts so far, which bounds the cost of a wrong guess.
func (s *Store) findInWindows(ctx context.Context, spans []span, reads []*driver.Read, rows [][]found) error {
	n, total := spans[0].read, len(spans)
	r := reads[n]
	for width, count, cuts := firstWindow, 1, 0; len(spans) > 0; {
		taken := min(width*count, len(spans))
		var windows []*find
		for some := range slices.Chunk(spans[:taken], width) {
			windows = append(windows, s.windowOf(r, some))
		}
		got := make([][]found, len(reads))
		if err := s.findAll(ctx, windows, reads, got); err != nil {
			return err
		}
		byLookUp := map[int][]found{}
		for _, row := range got[n] {
			byLookUp[row.of] = append(byLookUp[row.of], row)
		}
		var unfinished []span
		for _, window := range windows {
			kept, finished, isCut := limitEach(byLookUp, window, r.Limit)
			rows[n] = append(rows[n], kept...)
			unfinished = append(unfinished, window.spans[finished:]...)
			if isCut {
				cuts++
			}
		}
		finished := taken - len(unfinished)
		spans = spans[finished:]
		copy(spans, unfinished)
		width, count = min(2*finished, widestWindow), 1
		if done := total - len(spans); cuts >= minCuts && done <= narrowWindow*cuts {
			width, count = (done+cuts/2)/cuts, min(minCuts*cuts, mostUnited)
		}
	}
	return nil
}

// windowOf returns the query for some ranges of a read.
func (s *Store) windowOf(r *driver.Read, spans []span) *find {
	f := &find{collection: s.collectionOf(r.Table), field: fieldOf(r.Query), spans: spans, order: 1}
	if r.Descending {
		f.order = -1
	}
	// The further row tells a long range from ranges that all have exactly as many rows as their limit.
	f.limit = max(r.Limit, min(r.Limit*len(spans), mostDocuments)) + 1
	return f
}

// limitEach returns at most limit rows of each range that a window has finished, and the number of these ranges. isCut
// says that the window's own limit has ended it.
func limitEach(byLookUp map[int][]found, window *find, limit int) (kept []found, finished int, isCut bool) {
	left := window.limit
	for _, one := range window.spans {
		rows := byLookUp[one.of]
		left -= len(rows)
		if left == 0 && len(rows) < limit {
			break
		}
		kept = append(kept, rows[:min(len(rows), limit)]...)
		finished++
	}
	return kept, finished, left == 0
}

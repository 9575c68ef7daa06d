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

// A page is a range of a read with MaxBytes, such as the first messages of one key in a relay's claim. In a transaction
// and on shards, pages can't be the parts of a union, so each would cost a round trip. So pages share queries,
// like the windows above. Each query is a plain find, which has no stages.
//
// MaxBytes cuts a read in the order of its look-ups, whereas a query returns rows in the order of the index. So:
//
//  1. Take the first unfinished look-ups, and query their ranges together. The query ends at its limit of rows, or when
//     it has returned more than MaxBytes.
//  2. Keep the rows of the ranges that it has finished. It always finishes at least one.
//  3. Stop if the finished look-ups before the first unfinished one exceed MaxBytes. [Store.find] drops the rows behind
//     that cut, so the result is the same as with a query for each page.
//  4. Size the next query by the pages so far, and repeat.
//
// The sizes only decide the cost. The first query is narrow, because nothing is known about the rows yet, and they may
// have a megabyte each. A query's limit has room for one full page beyond the expected rows, so a key with a long
// backlog costs one more round trip, and few of its rows are read in vain.

const (
	minSharedPages = 3  // of a read, from which they share queries
	firstPages     = 8  // in the first query; so many rows of a megabyte fill a relay's claim
	pagesGrowth    = 12 // the factor by which a query is wider than the last one, if that has finished all its pages
)

// findManyPages carries out the finds of reads that have several pages which no union can take. It returns the other
// finds.
func (s *Store) findManyPages(ctx context.Context, finds []*find, reads []*driver.Read, rows [][]found) ([]*find, error) {
	for n, r := range reads {
		if r.MaxBytes == 0 || r.LookUps.Len() < minSharedPages || r.Merged || r.Lock {
			continue
		}
		isPage := func(f *find) bool {
			return f.order != 0 && len(f.spans) == 1 && f.spans[0].read == n && !s.canUnite(f, reads, isInTransaction(ctx))
		}
		var pages []span
		for _, f := range finds {
			if isPage(f) {
				pages = append(pages, f.spans[0])
			}
		}
		if len(pages) < r.LookUps.Len() || hasOverlap(inIndexOrder(pages, false)) {
			continue
		}
		if err := s.findPages(ctx, pages, reads, rows); err != nil {
			return nil, err
		}
		finds = slices.DeleteFunc(slices.Clone(finds), isPage) // the caller can try its finds again
	}
	return finds, nil
}

// findPages finds the rows of all pages of one read, which are in the order of its look-ups.
func (s *Store) findPages(ctx context.Context, pages []span, reads []*driver.Read, rows [][]found) error {
	n := pages[0].read
	r := reads[n]
	progress := pageProgress{read: r, bytes: make(map[int]int, len(pages))}
	for width := firstPages; len(pages) > 0 && !progress.isCutBefore(pages[0]); {
		window := s.windowOf(r, inIndexOrder(pages[:min(width, len(pages))], r.Descending))
		window.limit = progress.rowLimit(len(window.spans))
		got := make([][]found, len(reads))
		if err := s.findSome(ctx, window, reads, got); err != nil {
			return err
		}
		kept, finished := progress.add(window, got[n])
		rows[n] = append(rows[n], kept...)
		pages = slices.DeleteFunc(pages, progress.isFinished)
		width = progress.nextWidth(finished, len(window.spans))
	}
	return nil
}

// inIndexOrder returns a sorted copy of some ranges.
func inIndexOrder(spans []span, isDescending bool) []span {
	sorted := slices.SortedFunc(slices.Values(spans), func(a, b span) int { return strings.Compare(a.low, b.low) })
	if isDescending {
		slices.Reverse(sorted)
	}
	return sorted
}

// A pageProgress has the sizes of the finished pages of a read.
type pageProgress struct {
	read     *driver.Read
	bytes    map[int]int // by look-up; it has a key for each finished page
	allBytes int

	shortPages, shortRows int // of the pages that have fewer rows than the read's limit
}

func (p *pageProgress) isFinished(page span) bool {
	_, isFinished := p.bytes[page.of]
	return isFinished
}

// isCutBefore reports whether MaxBytes ends the read before a page. All earlier pages must be finished.
func (p *pageProgress) isCutBefore(page span) bool {
	size := 0
	for earlier := range page.of {
		size += p.bytes[earlier]
	}
	return size > p.read.MaxBytes
}

// rowLimit returns the limit of a query for some pages, or 0 if the read has none.
func (p *pageProgress) rowLimit(pages int) int {
	if p.read.Limit == 0 || pages == 1 {
		return p.read.Limit
	}
	expected := p.shortRows/max(p.shortPages, 1) + 1 // for each page
	return p.read.Limit + min(pages*expected, mostDocuments)
}

// add takes the result of a query. It returns the rows of the pages that the query has finished, and their number.
func (p *pageProgress) add(window *find, got []found) (kept []found, finished int) {
	isCut := window.limit > 0 && len(got) == window.limit || sizeOf(got) > p.read.MaxBytes
	for _, page := range window.spans {
		count := 0
		for count < len(got) && got[count].of == page.of {
			count++
		}
		rows := got[:count]
		got = got[count:]
		isFull := p.read.Limit > 0 && count >= p.read.Limit
		if isFull {
			rows = rows[:p.read.Limit]
		}
		size := sizeOf(rows)
		mayHaveMore := isCut && len(got) == 0
		if mayHaveMore && !isFull && size <= p.read.MaxBytes {
			break
		}
		kept = append(kept, rows...)
		finished++
		p.bytes[page.of] = size
		p.allBytes += size
		if !isFull {
			p.shortPages++
			p.shortRows += count
		}
	}
	return kept, finished
}

// nextWidth returns how many pages the next query gets, after one that has finished some of those that it asked for.
func (p *pageProgress) nextWidth(finished, asked int) int {
	width := pagesGrowth * finished
	if finished < asked {
		width = 2 * finished
	}
	bytesOfPage := p.allBytes/len(p.bytes) + 1
	untilCut := max(p.read.MaxBytes-p.allBytes, 0)/bytesOfPage + 1
	return min(width, untilCut, widestWindow)
}

func sizeOf(rows []found) (size int) {
	for _, row := range rows {
		size += row.size
	}
	return size
}

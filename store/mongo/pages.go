package mongo

import (
	"context"
	"slices"
	"strings"

	"github.com/countersign/countersign/store/driver"
)

// A page is a range of a read with MaxBytes, such as the first messages of one key in a relay's claim. In a transaction
// and on shards, pages can't be the parts of a union, so each would cost a round trip. This file lets them share
// queries, like the windows of ranges.go. Each query is a plain find, which has no stages.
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

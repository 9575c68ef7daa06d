package outbox

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var dueAfterKind = table.NewQuery(schema.OwnerTable, "", "due_kind", table.Show(dueColumns))

const (
	beforeAllKinds = " "                    // as they are stored; "" would be no value
	kindScanReads  = 16                     // of one scan, at most
	kindScanPause  = 100 * time.Millisecond // after a scan that has not covered all kinds
)

// A scanSize limits a scan.
type scanSize struct {
	kinds int // that it looks behind, about
	rows  int // that a read after the first one takes; with more, small kinds need fewer reads
}

var thoroughScan = scanSize{kinds: relay.MaxKinds, rows: 64}

// A kindScanner finds the kinds of the due owners with a skip scan: it asks the index for the first row after
// each kind. It remembers the kinds, so that one read confirms many. If there are more than a scan may cover, each
// one goes on where the last one has ended. It is safe for concurrent use.
type kindScanner struct {
	mu    sync.Mutex
	after string   // the next scan covers the kinds after this one; "" comes before all
	known []string // as they are stored, in order; each had rows when a scan last covered it
}

// scan returns when each kind that it has found is due, and whether these are all kinds.
func (s *kindScanner) scan(ctx context.Context, db driver.Reader, size scanSize) (earliest map[string]time.Time, isComplete bool, err error) {
	pending, end := s.nextKinds(size.kinds)
	after := pending[0]
	found := map[string]schema.QueueEntry{} // the first of each stored kind
	skipped := map[string]bool{}
	var rest []string // that were found and not looked behind, in order; no kind before the first one is missing
	for n := 0; n < kindScanReads && len(pending) > 0 && len(skipped) <= size.kinds; n++ {
		limit := max(size.rows/len(pending), 1)
		if n == 0 {
			limit = 1
		}
		if err := readNextKinds(ctx, db, pending, limit, found); err != nil {
			return nil, false, err
		}
		for _, kind := range pending {
			skipped[kind] = true
		}
		rest = slices.DeleteFunc(slices.Sorted(maps.Keys(found)), func(kind string) bool { return skipped[kind] })
		pending = slices.DeleteFunc(slices.Clone(rest), func(kind string) bool { return end != "" && kind >= end })
	}
	s.save(after, rest, maps.Keys(found))
	earliest = make(map[string]time.Time, len(found))
	for _, first := range found {
		earliest[first.Kind()] = time.Time{}
		if !first.IsDue(time.Time{}) {
			earliest[first.Kind()] = first.Lease.At
		}
	}
	return earliest, after == "" && len(rest) == 0, nil
}

// nextKinds returns where a scan begins, followed by up to n known kinds. end is the first known kind that it leaves out, or "".
func (s *kindScanner) nextKinds(n int) (kinds []string, end string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	first, isKnown := slices.BinarySearch(s.known, s.after)
	if isKnown {
		first++
	}
	following := s.known[first:]
	if len(following) > n {
		end = following[n]
		following = following[:n]
	}
	return append([]string{s.after}, following...), end
}

// save replaces the known kinds that a scan has covered, and decides where the next one begins.
func (s *kindScanner) save(after string, rest []string, found iter.Seq[string]) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.after = ""
	if len(rest) > 0 {
		s.after = rest[0]
	}
	known := slices.DeleteFunc(s.known, func(kind string) bool { return kind > after && (s.after == "" || kind < s.after) })
	known = slices.AppendSeq(known, found)
	slices.Sort(known)
	s.known = slices.Compact(known)
}

// readNextKinds adds what follows each of some stored kinds to found.
func readNextKinds(ctx context.Context, db driver.Reader, kinds []string, limit int, found map[string]schema.QueueEntry) error {
	read := table.Find(dueAfterKind)
	read.Limit = limit
	for _, kind := range kinds {
		read.Add(schema.OwnerRow{QueueEntry: schema.QueueEntry{DueKind: cmp.Or(kind, beforeAllKinds)}})
	}
	err := db.Read(ctx, &read.Read)
	for row := range read.Each {
		if first, isKnown := found[row.DueKind]; !isKnown || row.Lease.At.Before(first.Lease.At) {
			found[row.DueKind] = row.QueueEntry
		}
	}
	return err
}

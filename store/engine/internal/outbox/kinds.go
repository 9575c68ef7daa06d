package outbox

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	marksAfterKind       = table.NewQuery(schema.MarkTable, "", "kind")
	relayLeasesAfterKind = table.NewQuery(schema.RelayLeaseTable, "", "kind", table.Show("owner_key kind at"))
	relayTimesOf         = table.NewQuery(schema.RelayLeaseTable, "kind", "", table.Show("owner_key kind at"))
)

const (
	kindScanReads = 16                     // of one scan, at most
	kindScanRows  = 64                     // that a read after the first one takes from each table
	kindScanPause = 100 * time.Millisecond // after a scan that has not reached the last kind
)

// A kindScanner finds the kinds that have marks or leases with a skip scan: it asks the indexes for the first row after
// each kind. It remembers the kinds, so that one read confirms them all. If there are more than [relay.MaxKinds], each
// scan goes on where the last one has ended. It is safe for concurrent use.
type kindScanner struct {
	mu    sync.Mutex
	after string   // the scan covers the kinds after this one, and ""
	known []string // that the last scan has found
}

// scan returns the earliest time of each kind that it has found, and whether these are all kinds.
func (s *kindScanner) scan(ctx context.Context, db driver.Reader) (earliest map[string]time.Time, isComplete bool, err error) {
	s.mu.Lock()
	after := s.after
	pending := distinct(append([]string{after}, s.known...))
	s.mu.Unlock()

	earliest = map[string]time.Time{}
	skipped := map[string]bool{}
	for n := 0; n < kindScanReads && len(pending) > 0 && len(skipped) <= relay.MaxKinds; n++ {
		if err := readNextKinds(ctx, db, pending, n == 0, earliest); err != nil {
			return nil, false, err
		}
		for _, kind := range pending {
			skipped[kind] = true
		}
		pending = slices.DeleteFunc(slices.Sorted(maps.Keys(earliest)), func(kind string) bool { return kind == "" || skipped[kind] })
	}
	s.save(after, pending, earliest)
	return earliest, after == "" && len(pending) == 0, nil
}

// save decides where the next scan begins. pending are the kinds, in order, after which this one has not looked.
func (s *kindScanner) save(after string, pending []string, earliest map[string]time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.after = after
	s.known = slices.DeleteFunc(slices.Sorted(maps.Keys(earliest)), func(kind string) bool { return kind == "" })
	switch {
	case len(pending) == 0 && (after != "" || len(s.known) > relay.MaxKinds):
		s.after = ""
		s.known = nil
	case len(s.known) > relay.MaxKinds: // no kind before the first pending one is missing
		s.after = pending[0]
		s.known = nil
	}
}

// readNextKinds adds what follows each of the kinds to earliest. A scan's first read also looks at the kind "", which follows none.
func readNextKinds(ctx context.Context, db driver.Reader, kinds []string, isFirst bool, earliest map[string]time.Time) error {
	marks := []*table.Read[schema.MarkRow]{table.Find(marksAfterKind), table.Find(marksOf)}
	leases := []*table.Read[schema.RelayLeaseRow]{table.Find(relayLeasesAfterKind), table.Find(relayTimesOf)}
	for _, kind := range kinds {
		marks[0].Add(schema.MarkRow{Kind: kind})
		leases[0].Add(leaseOfKind(kind))
	}
	limit := max(kindScanRows/len(kinds), 1) // so that many small kinds need few reads
	if isFirst {
		limit = 1
		marks[1].Add(schema.MarkRow{})
		leases[1].Add(leaseOfKind(""))
	}
	reads := []*driver.Read{&marks[0].Read, &marks[1].Read, &leases[0].Read, &leases[1].Read}
	for _, read := range reads {
		read.Limit = limit
	}
	if err := db.Read(ctx, reads...); err != nil {
		return err
	}
	note := func(kind string, at time.Time) {
		if known, isKnown := earliest[kind]; !isKnown || at.Before(known) {
			earliest[kind] = at
		}
	}
	for _, row := range append(marks[0].Rows(), marks[1].Rows()...) {
		note(row.Kind, time.UnixMicro(row.At))
	}
	for _, row := range append(leases[0].Rows(), leases[1].Rows()...) {
		note(row.Kind, row.At)
	}
	return nil
}

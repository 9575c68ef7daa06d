package search

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Many tenants can share a few limit keys. While these are full, each search probes all tenants and finds nothing, and
// a worker searches again whenever it has claimed a job. So a search that was stopped only by full keys leaves them in
// a [blockade], and the next ones read those keys first. If all are still full, they search no tenant.
//
// A job with another key can have come meanwhile, so a claim that has heeded a blockade searches again when that ends.
// A blockade lasts just long enough that such searches take a tenth of the time.
const (
	blockadePerSearch = 9 // times as long as its search
	longestBlockade   = txn.IdlePause / 4
)

// A blockade is the keys that have held back all due jobs of a large scope. It does not change once it is shared.
type blockade struct {
	keys   map[limits.Key]int // with a demand of 1
	kinds  map[string]bool    // of the kinds that wait for them
	endsAt time.Time
}

// A blockadeDraft collects a blockade during a search.
type blockadeDraft struct {
	blockade
	began time.Time
	// unexplained counts the kinds that were set aside for another reason, which can end at any moment.
	unexplained int
}

// explain adds the full keys of a scan that has found no key with room to the draft. Call it after [Search.SetAside]
// for that kind.
func (d *blockadeDraft) explain(scan *KeyScan) {
	if len(scan.rest) > 0 || scan.isResumed || len(scan.full) == 0 { // it has not seen all keys
		return
	}
	d.unexplained--
	txn.Put(&d.kinds, scan.Kind.Trigger, true)
	for _, u := range scan.full {
		txn.Put(&d.keys, limits.Key{Limit: u.Row.Limit, Key: u.Row.Key}, 1)
	}
}

// keepBlockade saves the draft for the next searches, if only full keys have stopped this one. Call it after a search
// of a large scope has found nothing.
func (s *Search) keepBlockade() {
	d := s.draft
	if s.shortcut.isOpen() || d.unexplained > 0 || len(d.keys) == 0 || len(d.keys) > maxFullKeys {
		return
	}
	d.endsAt = time.Now().Add(min(blockadePerSearch*time.Since(d.began), longestBlockade))
	s.large.known.blockade.Store(&d.blockade)
}

// isBlocked reports whether a blockade still holds, and the request can wait for its end. b can be nil.
func (s *Search) isBlocked(ctx context.Context, b *blockade, now time.Time) (bool, error) {
	if b == nil || s.ignoresLimits || s.expectsRoom {
		return false, nil
	}
	if left := time.Until(b.endsAt); left <= 0 || left >= s.request.Wait {
		return false, nil
	}
	book := s.limitBook()
	if err := book.ReadLimits(ctx, s.Handle.DB, slices.Collect(maps.Keys(b.kinds))); err != nil {
		return false, err
	}
	for key := range b.keys {
		if !book.Has(key.Limit) { // the kinds have lost that limit
			return false, nil
		}
	}
	if err := book.ReadKeys(ctx, s.Handle.DB, b.keys, now); err != nil {
		return false, err
	}
	for key := range b.keys {
		if book.Use(key).Room(now) > 0 {
			return false, nil
		}
	}
	for key := range b.keys {
		s.addFullKey(book.Use(key), now)
	}
	s.Next = min(s.Next, max(time.Until(b.endsAt), 0))
	return true, nil
}

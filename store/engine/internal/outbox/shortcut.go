package outbox

import (
	"context"
	"math"
	"math/bits"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

const (
	tick              = 1 << 15               // in microseconds: the shortest period of a [bookmark]
	periods           = 8                     // the next longer one, of about 8 seconds, reads everything
	shortestLookAhead = 50 * time.Millisecond // more than the clocks of two processes differ

	// A gap can have many dead entries, too. So after a read of the gaps, they are left out for so many times as long.
	gapShare        = 4
	longestGapPause = time.Second

	beforeAllTimes = -1
)

// A shortcut is how claims find due rows while an old snapshot is open, as during pg_dump. Postgres then keeps the
// index entries of all timers, queue entries and leases that have ended, and a scan from the beginning steps over each.
//
//   - The scan of each kind begins at its [bookmark].
//   - It ends soon after the present, because a settled lease leaves an entry at the time of its expiry.
//   - A relay of all kinds remembers those that it has seen, and finds new ones in the gaps between them.
//
// Without such a snapshot, claims read from the beginning, and nothing waits. It is safe for concurrent use.
type shortcut struct {
	watch txn.SnapshotWatch

	mu        sync.Mutex
	bookmarks map[dueRange]bookmark // of two claims at once the later one wins, which is safe
	kinds     []string              // in order; it is never changed in place
	gapsAt    time.Time             // when the gaps may be read again
	lastFound time.Time             // when a read has last found something
}

// A dueRange names the rows that a bookmark is in: the owners or the timers of one kind, or all timers.
type dueRange struct {
	kind            string
	isTimers, isAll bool
}

// A bookmark is the time of the first row that a read has found, or else that of the read.
//
// A row appears when its transaction commits, which can be long after the time that it has. So scans begin before the
// bookmark. The clock is divided into periods of 1, 2, 4 and more ticks, and the first scan in a new period goes back
// by four of that length. A late row then waits at most as long again, and a dead one is read twice for each length.
type bookmark struct {
	at   int64  // by the store's clock
	tick uint64 // of the read, by the process's clock, since that of a store can stand still
}

// isOpen reports whether a claim should take the shortcut.
func (s *shortcut) isOpen(ctx context.Context) bool {
	if s.watch.IsOpen(ctx) {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.bookmarks, s.kinds = nil, nil
	return false
}

// A look is a search that takes the shortcut. A nil *look reads from the beginning.
type look struct {
	*shortcut
	began     time.Time
	mark      bookmark // for a range without rows
	known     []string
	readsGaps bool
	read      map[dueRange]bookmark

	// ahead is how far it looks into the future. That grows while there is no work: a claim that waits must look again
	// by then, and will also find what has committed late.
	ahead time.Duration
}

func (s *shortcut) begin(ctx context.Context, db driver.Reader, isForAllKinds bool) (*look, error) {
	now, err := db.Now(ctx) // before the reads, which may not see what is committed meanwhile
	s.mu.Lock()
	defer s.mu.Unlock()
	l := &look{shortcut: s, began: time.Now(), known: s.kinds, read: map[dueRange]bookmark{}}
	l.mark = bookmark{now.UnixMicro(), uint64(l.began.UnixMicro()) / tick} //nolint:gosec // only its bits count
	l.readsGaps = isForAllKinds && !l.began.Before(s.gapsAt)
	l.ahead = min(max(l.began.Sub(s.lastFound), shortestLookAhead), txn.IdlePause)
	if isForAllKinds && !l.readsGaps {
		l.ahead = min(l.ahead, s.gapsAt.Sub(l.began))
	}
	return l, err
}

// bound returns the time after which the next look-up of a read begins, and notes in the read where that ends.
func (l *look) bound(name dueRange, read *driver.Read) (after int64) {
	if l == nil {
		return beforeAllTimes
	}
	l.mu.Lock()
	last, isKnown := l.bookmarks[name]
	l.mu.Unlock()
	l.read[name] = l.mark
	period := bits.Len64(last.tick ^ l.mark.tick) // the longest one that has begun since
	if !isKnown || period > periods {
		read.Until = append(read.Until, math.MaxInt64)
		return beforeAllTimes
	}
	read.Until = append(read.Until, l.mark.at+l.ahead.Microseconds())
	return min(last.at, l.mark.at) - 2*tick<<period
}

// note takes a row that the look has found.
func (l *look) note(name dueRange, at int64) {
	if b, isRead := l.read[name]; isRead && at < b.at {
		l.read[name] = bookmark{at, b.tick}
	}
}

// end keeps what the look has found, for the next one.
func (l *look) end(due *dueOwners) {
	for _, timer := range due.timers {
		l.note(dueRange{isTimers: true, kind: timer.Kind}, timer.At)
		l.note(dueRange{isTimers: true, isAll: true}, timer.At)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for kind, at := range due.firstAt {
		l.note(dueRange{kind: kind}, at)
		if _, isKnown := slices.BinarySearch(l.kinds, kind); !isKnown && l.readsGaps {
			kept := rotated(l.kinds)[:min(len(l.kinds), relay.MaxKinds-1)] // the others are in the gaps again
			l.kinds = slices.Sorted(slices.Values(append(kept, kind)))
			due.next = min(due.next, shortestLookAhead) // it may have hidden another one
		}
	}
	for name, b := range l.read {
		txn.Put(&l.bookmarks, name, b)
	}
	if l.readsGaps {
		l.gapsAt = time.Now().Add(min(gapShare*time.Since(l.began), longestGapPause))
	}
	if len(due.all)+len(due.timers) > 0 {
		l.lastFound = time.Now()
	}
	due.next = min(due.next, l.ahead)
}

// addGaps adds the look-ups of the owners before, between and behind the known kinds. It is no method, because
// users would then compile its generic type.
func addGaps(l *look, gaps *table.Read[schema.OwnerRow]) {
	if l == nil || !l.readsGaps {
		return
	}
	gaps.Add(schema.BeforeDueOwners())
	for _, kind := range l.known {
		gaps.Add(behindKind(kind))
		gaps.Below = append(gaps.Below, schema.DueKindOf(kind))
	}
	gaps.Below = append(gaps.Below, schema.BehindDueKinds)
	gaps.Limit = spareRows/len(gaps.Below) + 1
}

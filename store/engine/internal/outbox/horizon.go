package outbox

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

const (
	horizonDistance = 2 * time.Minute  // from the read that sets a horizon
	horizonLifetime = 50 * time.Second // so short that a horizon expires well before it is within clockjump.Slack
	fewTimers       = 16               // distant timers in a page, which are cheap enough to read at each poll
)

// horizons keep claims from fetching the same distant timers at each poll. A horizon is a time at which the read of a
// range's marks stops, by the hint [driver.Read].Until. The store's time is not known before a read, and asking for it
// would cost a round trip, so one read sets the horizon for the following ones:
//
//  1. A read without a horizon finds many distant timers, and sets a horizon for each of its ranges.
//  2. The following reads stop there. They find new messages and near timers as before, in the same round trip.
//  3. The horizon expires, and the next read has none.
//
// No timer is late, because a page counts only if the horizon is still ahead of the store's time. A horizon can only
// hide a message whose mark was written while the clock was over a minute ahead. Step 3 finds that mark. Each range
// has its own horizon, so that the relay of one kind can't take step 3 away from the relay of another.
//
// The zero value is ready to use. It is safe for concurrent use.
type horizons struct {
	mu      sync.Mutex
	byRange map[dueRange]horizon
}

type horizon struct {
	at      time.Time // by the store's clock
	expires time.Time // by the process's clock
}

// read is [readDuePage] up to the horizon of the kinds.
func (h *horizons) read(ctx context.Context, db driver.Reader, kinds []string, limit int) (duePage, error) {
	ranges := rangesOf(kinds)
	if until := h.nearest(ranges); !until.IsZero() {
		page, err := readDuePage(ctx, db, kinds, limit, until)
		if err != nil {
			return duePage{}, err
		}
		if clockjump.IsAhead(until, page.now) {
			page.next = min(page.next, until.Sub(page.now))
			return page, nil
		}
		// The store's clock has jumped forward, so marks behind the horizon can be due.
	}
	page, err := readDuePage(ctx, db, kinds, limit, time.Time{})
	if err != nil {
		return duePage{}, err
	}
	h.update(ranges, page)
	return page, nil
}

// nearest returns the earliest horizon of the ranges, or zero if one of the ranges has none.
func (h *horizons) nearest(ranges []dueRange) (at time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	clock := time.Now()
	for _, name := range ranges {
		known := h.byRange[name]
		if !clock.Before(known.expires) {
			return time.Time{}
		}
		if at.IsZero() || known.at.Before(at) {
			at = known.at
		}
	}
	return at
}

// update sets or removes the horizons of the ranges, after a read without a horizon.
func (h *horizons) update(ranges []dueRange, page duePage) {
	next := horizon{at: page.now.Add(horizonDistance), expires: time.Now().Add(horizonLifetime)}
	isNeeded := page.needsHorizon(next.at)
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.byRange, func(_ dueRange, known horizon) bool { return time.Now().After(known.expires) })
	for _, name := range ranges {
		if isNeeded {
			txn.Put(&h.byRange, name, next)
		} else {
			delete(h.byRange, name)
		}
	}
}

// needsHorizon reports whether the page has many timers after a time, and no message. The mark of a message is due
// whatever its time, and one claim may not take all such messages.
func (p duePage) needsHorizon(at time.Time) bool {
	timers := 0
	for _, mark := range p.marks {
		if mark.At <= at.UnixMicro() {
			continue
		}
		if dueTime(mark).IsZero() {
			return false
		}
		timers++
	}
	return timers > fewTimers
}

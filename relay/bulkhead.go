package relay

import (
	"maps"
	"sync"
	"time"
)

const (
	slowCall          = 3 * time.Second // or a tenth of the relay's timeout, if that is less
	firstPostponement = time.Minute
)

// A bulkhead keeps kinds whose receivers hang from taking all places of a relay. A kind hangs while
// its slow failures outnumber its other results. Once these failures exceed half of the places,
// the hanging kinds share a quarter of the places.
//
// A claim can't leave out a kind. So the relay claims their other owners too, and postpones them
// in the store, which uncovers the owners behind them. It is safe for concurrent use.
type bulkhead struct {
	places int
	slow   time.Duration // a failure that took this long is slow
	isOff  bool          // the relay has no other kind to protect

	mu    sync.Mutex
	kinds map[string]*kindState // only those that run or hang
}

// kindState is what a relay has seen of one kind.
type kindState struct {
	running  int // calls
	failures int // one more for a slow failure, one less for another result; from 0 to the number of places

	hangsSince time.Time // the first slow failure after the last other result; zero if there is none
	lastEnd    time.Time // of a call
	probeEnd   time.Time // until then, the running calls may still show that the receiver is back
	lastDue    time.Time // when the last postponed owner comes back
}

func newBulkhead(o Options) *bulkhead {
	return &bulkhead{
		places: o.Concurrency,
		slow:   min(slowCall, o.Timeout/10),
		isOff:  len(o.Kinds) == 1,
		kinds:  map[string]*kindState{},
	}
}

// enter reports whether a call may begin. If so, leave must follow. If not, postpone is for how long
// to give the owner back, or 0 if the caller should ask again soon.
func (b *bulkhead) enter(kind string) (entered bool, postpone time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	k := b.kinds[kind]
	if k == nil || k.isStale(now) {
		k = &kindState{}
		b.kinds[kind] = k
	}
	if k.running == 0 && now.Sub(k.lastEnd) > b.slow {
		k.probeEnd = now.Add(b.slow)
	}
	if b.isOff || k.failures == 0 || k.running < b.share(now) {
		k.running++
		return true, 0
	}
	if now.Before(k.probeEnd) {
		return false, 0
	}
	// As with a retry, the delay grows with the outage. So a short one is soon made up for, and a long one costs few writes.
	postpone = firstPostponement
	if !k.hangsSince.IsZero() {
		postpone = min(max(postpone, now.Sub(k.hangsSince)), LongestRetry)
	}
	k.lastDue = now.Add(postpone)
	return false, postpone
}

// leave records the result of a call.
func (b *bulkhead) leave(kind string, took time.Duration, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	k := b.kinds[kind]
	k.running--
	k.lastEnd = now
	if err != nil && took >= b.slow {
		k.failures = min(k.failures+1, b.places)
		if k.hangsSince.IsZero() {
			k.hangsSince = now
		}
		maps.DeleteFunc(b.kinds, func(_ string, other *kindState) bool { return other.isStale(now) })
		return
	}
	k.failures = max(k.failures-1, 0)
	k.hangsSince = time.Time{}
	k.probeEnd = now.Add(b.slow)
	if k.running == 0 && k.failures == 0 {
		delete(b.kinds, kind)
	}
}

// share returns how many calls each hanging kind may have. The caller holds b.mu.
func (b *bulkhead) share(now time.Time) int {
	var hanging, failures int
	for _, k := range b.kinds {
		if k.failures > 0 && !k.isStale(now) {
			hanging++
			failures += k.failures
		}
	}
	if failures <= b.places/2 {
		return b.places
	}
	return max(b.places/4/hanging, 1)
}

// isStale reports whether the kind has been out of use for so long that its failures say nothing.
func (k *kindState) isStale(now time.Time) bool {
	return k.running == 0 && now.Sub(k.lastEnd) > firstPostponement && now.Sub(k.lastDue) > firstPostponement
}

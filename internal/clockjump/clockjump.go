// Package clockjump recognises what a store has written while its clock was wrong.
//
// A stored time that lies in the future has two explanations: the clock was ahead when the time was written, or it is behind now.
// Nothing tells them apart. So whoever repairs such a time must be right in both cases: a lease ends only after it has gone without
// a renewal for its whole length, and a time that the user has chosen is never moved.
package clockjump

import (
	"sync"
	"time"
)

// Slack is more than the processes of a healthy store disagree about its time. Smaller errors are waited out.
const Slack = time.Minute

// IsAhead reports whether t can't be the present or the past, unless the clock was set back.
func IsAhead(t, now time.Time) bool { return t.Sub(now) > Slack }

// A Watch tells when the times of a store need a repair. It is safe for concurrent use, and its zero value is ready.
type Watch struct {
	mu    sync.Mutex
	last  time.Time // that the store has told
	since time.Time // zero if no repair is needed
}

// See takes the store's time. If that has gone back, the wait for a repair begins anew.
func (w *Watch) See(now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if IsAhead(w.last, now) {
		w.since = now
	}
	w.last = now
}

// Suspect asks for a repair because of a stored time. The clock can have gone back before this process began.
func (w *Watch) Suspect(now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.since.IsZero() {
		w.since = now
	}
}

// Due reports whether a repair is needed, and all leases from before the jump are over or were renewed. since is when the jump was
// noticed.
func (w *Watch) Due(longestLease time.Duration) (since time.Time, isDue bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.since, !w.since.IsZero() && w.last.Sub(w.since) >= longestLease+Slack
}

// Done ends the repair that Due has asked for, unless the clock has gone back again.
func (w *Watch) Done(since time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.since.Equal(since) {
		w.since = time.Time{}
	}
}

// maxLeases bounds the memory of [Leases]. To forget one only makes it last longer.
const maxLeases = 10_000

// Leases remembers the leases that seem to begin in the future. It is safe for concurrent use, and its zero value is ready.
type Leases struct {
	mu        sync.Mutex
	firstSeen map[lease]time.Time
}

type lease struct {
	name  string
	until int64
}

// IsAbandoned reports whether a lease seems to begin in the future, and this process has seen it unchanged for its whole length.
func (l *Leases) IsAbandoned(name string, until time.Time, length time.Duration, now time.Time) bool {
	if length <= 0 || !IsAhead(until.Add(-length), now) {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	key := lease{name, until.UnixMicro()}
	if seen, ok := l.firstSeen[key]; ok && !IsAhead(seen, now) {
		return now.Sub(seen) >= length
	}
	if l.firstSeen == nil || len(l.firstSeen) >= maxLeases {
		l.firstSeen = map[lease]time.Time{}
	}
	l.firstSeen[key] = now
	return false
}

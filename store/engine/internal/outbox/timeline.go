package outbox

import (
	"math"
	"slices"
	"time"
)

// A timeline remembers where in time the due owners or timers are, so that a claim can skip the deleted ones between
// them.
//
// A cursor would not do. A row appears when its transaction commits, which can be long after the time that it has. And one row that
// stays, because its owner is locked, would hold a cursor back. So all time is divided into spans:
//
//   - An open span had rows when it was last read. Each claim reads it. The last span is always open, and has no end.
//   - A cleared span had none. It is read again when its age has doubled, but at least every longestRecheck.
//
// So a row that commits late waits at most as long again, and no row is hidden for good, whatever a timeline says. A deleted row
// is read about ten times while it is young, and then once in each longestRecheck. Old spans are merged, so there are few.
//
// The spans are in order, and each begins where the one before it ends. A timeline is never changed in place.
type timeline []span

// A span has the times after one and until another, in Unix microseconds by the store's clock.
type span struct {
	after, until int64
	recheckAt    time.Time // by the process's clock, since that of a store can stand still; zero if the span is open
}

const (
	longestRecheck = 10 * time.Second
	maxOpenSpans   = 8 // each can add a page to a read
	agePerWidth    = 4 // cleared spans are merged if the result is so many times as old as it is wide

	beforeAllTimes = -1
)

func newTimeline() timeline { return timeline{{after: beforeAllTimes, until: math.MaxInt64}} }

func (s span) isOpen() bool { return s.recheckAt.IsZero() }

// isDue reports whether a claim must read the span.
func (s span) isDue(clock time.Time) bool { return !s.recheckAt.After(clock) }

// A reading is what a claim has found in the due spans of a timeline.
type reading struct {
	clock time.Time // of the process, when the spans were chosen
	now   int64     // the store's time before the read
	times []int64   // of the rows that were found, in order
	limit int       // of rows in each span
}

// after returns the timeline after a reading.
func (t timeline) after(r reading) timeline {
	var next timeline
	for _, s := range t {
		if !s.isDue(r.clock) {
			next = next.join(s, r.now)
			continue
		}
		for _, part := range r.split(s) {
			next = next.join(part, r.now)
		}
	}
	return next.withFewOpen()
}

// split divides a span that was read. It clears what lies before its first row and after its last one, but not the future.
func (r reading) split(s span) []span {
	end := max(min(s.until, r.now), s.after)
	future := span{after: end, until: s.until}
	first, _ := slices.BinarySearch(r.times, s.after+1)
	beyond, _ := slices.BinarySearch(r.times, end+1)
	found := r.times[first:beyond]
	if len(found) == 0 {
		return nonEmpty(r.cleared(s.after, end), future)
	}
	start := found[0] - 1
	last := found[len(found)-1]
	if len(found) >= r.limit { // the page may hide more
		last = end
	}
	return nonEmpty(r.cleared(s.after, start), span{after: start, until: last}, r.cleared(last, end), future)
}

func (r reading) cleared(after, until int64) span {
	age := min(r.now-until, longestRecheck.Microseconds())
	return span{after: after, until: until, recheckAt: r.clock.Add(time.Duration(age) * time.Microsecond)}
}

func nonEmpty(spans ...span) []span {
	return slices.DeleteFunc(spans, func(s span) bool { return s.until <= s.after })
}

// join appends a span to a timeline that is being built, or merges it with the last one.
func (t timeline) join(s span, now int64) timeline {
	if len(t) == 0 {
		return timeline{s}
	}
	last := &t[len(t)-1]
	areOpen := last.isOpen() && s.isOpen()
	areCleared := !last.isOpen() && !s.isOpen()
	areOld := areCleared && s.until-last.after <= (now-s.until)/agePerWidth
	if !areOpen && !areOld {
		return append(t, s)
	}
	last.until = s.until
	if s.recheckAt.Before(last.recheckAt) {
		last.recheckAt = s.recheckAt
	}
	return t
}

// withFewOpen merges the oldest open spans, with all that is between them, if there are too many.
func (t timeline) withFewOpen() timeline {
	var open []int
	for i, s := range t {
		if s.isOpen() {
			open = append(open, i)
		}
	}
	if len(open) <= maxOpenSpans {
		return t
	}
	first := open[0]
	last := open[len(open)-maxOpenSpans]
	return slices.Concat(t[:first], timeline{{after: t[first].after, until: t[last].until}}, t[last+1:])
}

package cron

import "time"

// longestLookBack is longer than the time between two ticks of any fields: see [searchedMonths].
const longestLookBack = 9 * 366 * 24 * time.Hour

// Last returns the last tick up to a time, in UTC, or the zero time if there is none.
//
// The parser can only search forward. So this halves the span in which the tick must be, which takes about 30 searches however many
// ticks the span has.
func (e Expression) Last(until time.Time) time.Time {
	hasTickAfter := func(second int64) bool {
		next := e.Next(time.Unix(second, 0))
		return !next.IsZero() && !next.After(until)
	}
	high := until.Unix() // no tick is after it
	span := int64(1)
	for ; !hasTickAfter(high - span); span *= 2 {
		if span > int64(max(longestLookBack, e.every)/time.Second) {
			return time.Time{}
		}
	}
	low := high - span // a tick is after it
	for high-low > 1 {
		middle := low + (high-low)/2
		if hasTickAfter(middle) {
			low = middle
		} else {
			high = middle
		}
	}
	return e.Next(time.Unix(low, 0))
}

package cron

import (
	"strconv"
	"strings"
	"time"
)

// lastDays is a set of days that are counted from the end of a month. Bit n is the day that is written as L-n, and bit 0 is L. The
// parser knows no such days, so they are kept beside its fields.
type lastDays uint32

const (
	mostBeforeLast = 30

	// searchedMonths covers the longest time between two ticks: eight years, from one leap year to the next around 2100.
	searchedMonths = 8*12 + 1
)

// cutLastDays takes L and L-n out of the lower-case items of the field for the day of the month. It leaves all others to the parser,
// also what is malformed.
func cutLastDays(items []string) (last lastDays, others []string) {
	for _, item := range items {
		if n, ok := daysBeforeLast(item); ok {
			last |= 1 << n
			continue
		}
		span, _, _ := strings.Cut(item, "/")
		if low, endsWithLast := strings.CutSuffix(span, "-l"); endsWithLast { // no month has a day after its last one
			item = low + "-31" + item[len(span):]
		}
		others = append(others, item)
	}
	return last, others
}

func daysBeforeLast(item string) (n uint64, ok bool) {
	if item == "l" {
		return 0, true
	}
	count, hasCount := strings.CutPrefix(item, "l-")
	n, err := strconv.ParseUint(count, 10, 8)
	return n, hasCount && err == nil && n <= mostBeforeLast
}

// in returns the days as the parser's bits, for a month of so many days.
func (l lastDays) in(length int) (days uint64) {
	for n := range length {
		if l&(1<<n) != 0 {
			days |= 1 << (length - n)
		}
	}
	return days
}

// nextOnClock returns the first time after a time of the wall clock that matches the fields, or the zero time.
//
// Within one month, the last days are ordinary days. So it asks the parser's search for one month after another, each time with the
// days of that month, and takes the first answer that lies in it. The rule that either field for days can match then holds for L too.
func (e Expression) nextOnClock(after time.Time) time.Time {
	if e.lastDays == 0 {
		return e.fields.Next(after)
	}
	for range searchedMonths {
		year, month, _ := after.Add(time.Second).Date()
		lastSecond := time.Date(year, month+1, 1, 0, 0, -1, 0, time.UTC)
		if e.fields.Month&(1<<month) != 0 {
			fields := e.fields
			fields.Dom |= e.lastDays.in(lastSecond.Day())
			tick := fields.Next(after)
			if !tick.IsZero() && !tick.After(lastSecond) {
				return tick
			}
		}
		after = lastSecond
	}
	return time.Time{}
}

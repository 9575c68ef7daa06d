package cron

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	mostListed = 6 // values of one list in a sentence
	allMonths  = 1<<13 - 2
	wholeDay   = 24 * time.Hour

	shortestMonth = 28 // days
)

var workdays = []int{1, 2, 3, 4, 5}

// Words says when the expression ticks, as in "every weekday at 09:30 (Europe/Berlin)" or "every 15 minutes". It returns "" if the
// expression never ticks, or is easier to read than its words would be.
//
// It describes the parsed fields and not the text, so all spellings get the same words. Times are those of the zone's clock.
func (e Expression) Words() string {
	if e.every > 0 {
		return everyWords(e.every)
	}
	days := e.dayWords()
	times := e.timesOfDay()
	if days == "" || len(times) == 0 {
		return ""
	}
	zone := " (" + e.zone.String() + ")"
	cadence := cadenceWords(times)
	switch {
	case cadence == "" && len(times) > mostListed:
		return ""
	case cadence == "":
		return days + " at " + listOf(times, clockWords) + zone
	case days != "every day":
		return days + ", " + cadence + zone
	case fillsDay(times) && (15*time.Minute)%times[1] == 0: // zones differ by multiples of that
		return cadence
	}
	return cadence + zone
}

// timesOfDay returns the ticks of a day, in order.
func (e Expression) timesOfDay() (times []time.Duration) {
	minutes, seconds := valuesOf(e.fields.Minute), valuesOf(e.fields.Second)
	for _, hour := range valuesOf(e.fields.Hour) {
		for _, minute := range minutes {
			for _, second := range seconds {
				times = append(times, time.Duration((hour*60+minute)*60+second)*time.Second)
			}
		}
	}
	return times
}

// cadenceWords describes times that repeat during a day. It returns "" if they don't, or if a list of them is clearer.
func cadenceWords(times []time.Duration) string {
	switch {
	case len(times) > 2 && fillsDay(times):
		return everyWords(times[1])
	case len(times) <= mostListed:
		return ""
	}
	if minutes := minutesOfEachHour(times); len(minutes) > 0 && len(minutes) <= mostListed {
		return "every hour at minute " + listOf(minutes, strconv.Itoa)
	}
	if isRegular(times) {
		return fmt.Sprintf("%s from %s to %s", everyWords(times[1]-times[0]), clockWords(times[0]), clockWords(times[len(times)-1]))
	}
	return ""
}

// isRegular reports whether times have equal distances. A step such as */7 does not give those, because it begins again each hour.
func isRegular(times []time.Duration) bool {
	for i := 2; i < len(times); i++ {
		if times[i]-times[i-1] != times[1]-times[0] {
			return false
		}
	}
	return true
}

// fillsDay reports whether several times begin at midnight, and keep their distance until the next midnight.
func fillsDay(times []time.Duration) bool {
	return times[0] == 0 && isRegular(times) && times[1]*time.Duration(len(times)) == wholeDay
}

// minutesOfEachHour returns nil unless all 24 hours have ticks, and all are at whole minutes. Each hour then has the same ones.
func minutesOfEachHour(times []time.Duration) (minutes []int) {
	for _, t := range times {
		if t%time.Minute != 0 {
			return nil
		}
		if t < time.Hour {
			minutes = append(minutes, int(t/time.Minute))
		}
	}
	if len(times) != 24*len(minutes) {
		return nil
	}
	return minutes
}

// dayWords describes the days on which the expression ticks, or returns "".
func (e Expression) dayWords() string {
	months := valuesOf(e.fields.Month)
	isAllYear := e.fields.Month == allMonths
	hasDates := e.fields.Dom&star == 0
	hasWeekdays := e.fields.Dow&star == 0
	switch {
	case len(months) == 0 || (!isAllYear && len(months) > mostListed):
		return ""
	case !hasDates:
		days := weekdayWords(valuesOf(e.fields.Dow))
		if days == "" || isAllYear {
			return days
		}
		return days + " in " + listOf(months, monthName)
	case !hasWeekdays:
		return e.dateWords(months)
	}
	dates, weekdays := e.dateWords(months), weekdayWords(valuesOf(e.fields.Dow))
	if dates == "" || weekdays == "" || !isAllYear {
		return ""
	}
	return dates + " and also " + weekdays // a day needs to match only one of the two fields
}

func weekdayWords(days []int) string {
	switch {
	case len(days) == 0:
		return ""
	case len(days) == 7:
		return "every day"
	case slices.Equal(days, workdays):
		return "every weekday"
	case days[0] == 0: // Sunday ends the week
		days = slices.Concat(days[1:], days[:1])
	}
	return "every " + listOf(days, func(day int) string { return time.Weekday(day).String() })
}

// dateWords describes the days of the month, or returns "". It never says that a month has a day that it can lack.
func (e Expression) dateWords(months []int) string {
	var dates []string
	needed := 0 // the length of a month that has all of them
	for _, day := range valuesOf(e.fields.Dom) {
		dates = append(dates, ordinal(day))
		needed = max(needed, day)
	}
	for _, before := range slices.Backward(valuesOf(uint64(e.lastDays))) {
		dates = append(dates, lastDayWords(before))
		needed = max(needed, before+1)
	}
	if len(dates) == 0 || len(dates) > mostListed {
		return ""
	}
	on := "on the " + joinWords(dates) + " day of "
	isTooShort := func(month int) bool {
		const commonYear = 2001
		return time.Date(commonYear, time.Month(month)+1, 0, 0, 0, 0, 0, time.UTC).Day() < needed
	}
	switch {
	case len(months) == 12 && needed <= shortestMonth:
		return on + "every month"
	case len(months) == 12 && len(dates) == 1:
		return on + "every month that has one"
	case slices.ContainsFunc(months, isTooShort):
		return ""
	}
	return on + listOf(months, monthName)
}

func lastDayWords(before int) string {
	if before == 0 {
		return "last"
	}
	return ordinal(before+1) + "-last"
}

// everyWords names an interval in the largest unit that divides it. 24 hours are no "day", which would suggest the zone's midnight.
func everyWords(interval time.Duration) string {
	unit, name := time.Second, "second"
	switch {
	case interval%wholeDay == 0 && interval > wholeDay:
		unit, name = wholeDay, "day"
	case interval%time.Hour == 0:
		unit, name = time.Hour, "hour"
	case interval%time.Minute == 0:
		unit, name = time.Minute, "minute"
	}
	if interval == unit {
		return "every " + name
	}
	return fmt.Sprintf("every %d %ss", interval/unit, name)
}

func clockWords(sinceMidnight time.Duration) string {
	t := time.Time{}.Add(sinceMidnight)
	if t.Second() == 0 {
		return t.Format("15:04")
	}
	return t.Format(time.TimeOnly)
}

func monthName(month int) string { return time.Month(month).String() }

// ordinal is for the days of a month.
func ordinal(day int) string {
	switch day {
	case 1, 21, 31:
		return strconv.Itoa(day) + "st"
	case 2, 22:
		return strconv.Itoa(day) + "nd"
	case 3, 23:
		return strconv.Itoa(day) + "rd"
	}
	return strconv.Itoa(day) + "th"
}

// valuesOf returns the values in the parser's bits of a field, in order.
func valuesOf(bits uint64) (values []int) {
	for n := range 60 {
		if bits&(1<<n) != 0 {
			values = append(values, n)
		}
	}
	return values
}

func listOf[T any](values []T, word func(T) string) string {
	words := make([]string, len(values))
	for i, v := range values {
		words[i] = word(v)
	}
	return joinWords(words)
}

// joinWords returns "a, b and c" for at least one word.
func joinWords(words []string) string {
	last := len(words) - 1
	if last == 0 {
		return words[0]
	}
	return strings.Join(words[:last], ", ") + " and " + words[last]
}

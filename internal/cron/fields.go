package cron

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	robfig "github.com/robfig/cron/v3"
)

// The parser returns a set of bits for each field.
const (
	star        = 1 << 63 // the field has * or ?, without a step
	allHours    = 1<<24 - 1
	allDays     = 1<<32 - 2
	allWeekdays = 1<<7 - 1
)

// noValues is what the parser reads as a field that nothing matches.
const noValues = ","

var parser = robfig.NewParser(robfig.SecondOptional | robfig.Minute | robfig.Hour | robfig.Dom | robfig.Month | robfig.Dow | robfig.Descriptor)

// A field is a cycle of values.
type field struct {
	title       string
	first, last int
	names       []string // from first on
	isDay       bool
	wrapsAtEnd  bool // last+1 is another name of first
	hasLastDays bool // it takes L
}

// The fields of an expression with seconds.
var fields = []field{
	{title: "second", last: 59},
	{title: "minute", last: 59},
	{title: "hour", last: 23},
	{title: "day of the month", first: 1, last: 31, isDay: true, hasLastDays: true},
	{title: "month", first: 1, last: 12, names: strings.Fields("january february march april may june july august september october november december")},
	{title: "day of the week", last: 6, names: strings.Fields("sunday monday tuesday wednesday thursday friday saturday"), isDay: true, wrapsAtEnd: true},
}

func parseFields(words []string) (robfig.SpecSchedule, lastDays, error) {
	text, last, err := rewrite(joinLists(words))
	if err != nil {
		return robfig.SpecSchedule{}, 0, err
	}
	parsed, err := parser.Parse(text)
	if err != nil {
		return robfig.SpecSchedule{}, 0, err
	}
	spec, ok := parsed.(*robfig.SpecSchedule)
	if !ok {
		return robfig.SpecSchedule{}, 0, errors.New("it has no fields")
	}
	normal := normalise(*spec)
	if normal.Dom&star != 0 { // it has all days anyway
		last = 0
	}
	return normal, last, nil
}

// joinLists removes the spaces in lists, or "0 8, 20 * * *" would have six fields and tick at 20:08. Five words stay
// five fields, as in release 1c69713.
func joinLists(words []string) []string {
	if len(words) < len(fields) {
		return words
	}
	text := strings.ReplaceAll(strings.Join(words, " "), ", ", ",")
	return strings.Fields(strings.ReplaceAll(text, " ,", ","))
}

// rewrite returns an expression in the syntax of the parser, and the days that have no spelling there.
func rewrite(words []string) (string, lastDays, error) {
	text := strings.ToLower(strings.Join(words, " "))
	switch {
	case strings.HasPrefix(text, "@"):
		return text, 0, nil
	case len(words) != len(fields) && len(words) != len(fields)-1:
		return "", 0, fmt.Errorf("it has %d fields; write 5, or 6 with the seconds first", len(words))
	}
	rewritten := strings.Fields(text)
	var last lastDays
	for i, f := range fields[len(fields)-len(words):] {
		if len(words) == len(fields) && !f.isDay && strings.Contains(words[i], "?") { // its author's sixth field is the year
			return "", 0, errors.New("of six fields the first is the second, and only the days can be ?")
		}
		items := strings.Split(rewritten[i], ",")
		if f.hasLastDays {
			last, items = cutLastDays(items)
		}
		for n, item := range items {
			items[n] = f.rewrite(item)
		}
		rewritten[i] = cmp.Or(strings.Join(items, ","), noValues)
		if !isReadable(rewritten[i], i, len(words)) {
			return "", 0, f.mistake(words[i], len(words) == len(fields))
		}
	}
	return strings.Join(rewritten, " "), last, nil
}

// isReadable reports whether the parser takes a text as the field at an index, of so many.
func isReadable(text string, index, count int) bool {
	alone := slices.Repeat([]string{"*"}, count)
	alone[index] = text
	_, err := parser.Parse(strings.Join(alone, " "))
	return err == nil
}

func (f field) mistake(text string, hasSeconds bool) error {
	advice := fmt.Sprintf("write values from %d to %d, with * , - or /", f.first, f.last)
	if f.hasLastDays {
		advice += "; L is the last day, and L-1 the day before it"
	}
	if hasSeconds {
		advice += "; of six fields the first is the second"
	}
	return fmt.Errorf("the %s is %.40q: %s", f.title, text, advice)
}

// rewrite turns a value or a range into a list of numbers. It leaves all else to the parser, also what is malformed.
func (f field) rewrite(item string) string {
	span, stepText, hasStep := strings.Cut(item, "/")
	low, high, isRange := strings.Cut(span, "-")
	from, ok := f.value(low)
	if !ok {
		return item
	}
	if !isRange {
		return strconv.Itoa(f.wrap(from)) + item[len(span):]
	}
	to, ok := f.value(high)
	step := 1
	if hasStep {
		step, _ = strconv.Atoi(stepText) // 0 if it is no number
	}
	if !ok || step < 1 {
		return item
	}
	if to < from { // as in SAT-SUN, or 22-2
		to += f.last - f.first + 1
	}
	var values []string
	for n := 0; n <= to-from; n += step {
		values = append(values, strconv.Itoa(f.wrap(from+n)))
	}
	return strings.Join(values, ",")
}

// value reads a number, or at least three letters of a name.
func (f field) value(text string) (n int, ok bool) {
	named := slices.IndexFunc(f.names, func(name string) bool { return len(text) >= 3 && strings.HasPrefix(name, text) })
	if named >= 0 {
		return f.first + named, true
	}
	n, err := strconv.Atoi(text)
	return n, err == nil && n >= f.first && (n <= f.last || f.wrapsAtEnd && n == f.last+1)
}

func (f field) wrap(n int) int { return f.first + (n-f.first)%(f.last-f.first+1) }

// normalise gives all spellings of the same times the same bits.
func normalise(s robfig.SpecSchedule) robfig.SpecSchedule {
	s.Location = time.UTC
	s.Second &^= star
	s.Minute &^= star
	s.Hour &^= star
	s.Month &^= star
	// Without a star in either field, a day needs to match only one of them.
	if s.Dom == allDays && s.Dow&star == 0 || s.Dow == allWeekdays && s.Dom&star == 0 {
		s.Dom = allDays
		s.Dow = allWeekdays
	}
	if s.Dom == allDays {
		s.Dom |= star
	}
	if s.Dow == allWeekdays {
		s.Dow |= star
	}
	return s
}

// parseInterval reads what follows @every: a duration of Go, with days before it or not.
func parseInterval(text string) (time.Duration, error) {
	const mostDays = 36_500
	text = strings.ToLower(text)
	if count, rest, hasDays := strings.Cut(text, "d"); hasDays {
		days, err := strconv.Atoi(count)
		if err == nil && days >= 0 && days <= mostDays {
			text = strconv.Itoa(24*days) + "h" + rest
		}
	}
	every, err := time.ParseDuration(text)
	if err != nil || every < time.Second || every%time.Second != 0 {
		return 0, errors.New("@every needs whole seconds, as in 30s, 1h30m or 7d")
	}
	return every, nil
}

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

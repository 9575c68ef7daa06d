// Package cron reads the expressions of schedules, and finds their ticks.
//
// Expressions are stored, so what release 0.2 could read keeps its ticks: the same parser reads it, and newer syntax is
// rewritten for that parser.
package cron

import (
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/countersign/countersign"
	robfig "github.com/robfig/cron/v3"
)

// The fields of the errors of [Parse].
const (
	ExpressionField = "cron expression"
	ZoneField       = "time zone"
)

// An Expression says when a schedule ticks.
type Expression struct {
	every  time.Duration       // of @every, which needs no other field
	fields robfig.SpecSchedule // for a wall clock that never changes: UTC stands for it
	zone   *time.Location

	lastDays lastDays // further days of the month
}

// Parse reads an expression. zone is used unless the expression names the same one; empty is UTC. The error is a
// [*countersign.MalformedError].
func Parse(text, zone string) (Expression, error) {
	words := strings.Fields(text)
	zone, words, err := cutZone(zone, words)
	if err != nil {
		return Expression{}, err
	}
	var e Expression
	if len(words) > 0 && strings.EqualFold(words[0], "@every") {
		e.every, err = parseInterval(strings.Join(words[1:], ""))
	} else {
		e.fields, e.lastDays, err = parseFields(words)
	}
	if err != nil {
		return Expression{}, &countersign.MalformedError{Field: ExpressionField, Reason: fmt.Sprintf("can't be read: %.200v", err)}
	}
	e.zone, err = loadZone(zone)
	return e, err
}

// Equal reports whether two expressions are spellings of the same one.
func (e Expression) Equal(other Expression) bool {
	hasSameFields := e.fields == other.fields && e.lastDays == other.lastDays
	return e.every == other.every && hasSameFields && (e.every > 0 || e.zone.String() == other.zone.String())
}

// Zone returns the zone on whose clock the fields are read.
func (e Expression) Zone() *time.Location { return e.zone }

// Next returns the first tick after a time, in UTC. It returns the zero time if the expression never ticks.
func (e Expression) Next(after time.Time) time.Time {
	after = after.Truncate(time.Second)
	if e.every > 0 { // counted from 1970, so that no process and no restart has a say
		period := int64(e.every / time.Second)
		passed := (after.Unix()%period + period) % period
		return time.Unix(after.Unix()-passed+period, 0).UTC()
	}
	if e.fields.Second == 0 || e.fields.Minute == 0 || e.fields.Hour == 0 { // the search would take long
		return time.Time{}
	}
	for from := after.Add(time.Second); ; {
		p := periodAt(from, e.zone)
		tick := e.firstIn(p, from)
		if tick.IsZero() || p.end.IsZero() || tick.Before(p.end) {
			return tick
		}
		from = p.end
	}
}

// firstIn returns the first tick from a time on, as if the period's offset held for ever.
func (e Expression) firstIn(p period, from time.Time) time.Time {
	tick := e.firstWithOffset(p.offset, from)
	if e.fields.Hour == allHours { // it follows the clock, so it ticks in a repeated hour too
		return tick
	}
	for !tick.IsZero() && p.contains(tick) && isRepetition(tick, e.zone) {
		tick = e.firstWithOffset(p.offset, tick.Add(time.Second))
	}
	// A time that the clocks have skipped comes when it would have come without the change.
	if skipEnd := p.start.Add(p.offset - p.offsetBefore); from.Before(skipEnd) {
		skipped := e.firstWithOffset(p.offsetBefore, from)
		if !skipped.IsZero() && skipped.Before(skipEnd) && (tick.IsZero() || skipped.Before(tick)) {
			return skipped
		}
	}
	return tick
}

// firstWithOffset returns the first time from a time on at which a clock with this offset from UTC matches.
func (e Expression) firstWithOffset(offset time.Duration, from time.Time) time.Time {
	wall := e.nextOnClock(from.UTC().Add(offset - time.Second))
	if wall.IsZero() {
		return wall
	}
	return wall.Add(-offset)
}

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

// CheckNew is [Parse] for a new schedule. It also refuses a step beyond the range of its field, and an expression that
// never ticks, except for February 30 and 31. Stored schedules can have both mistakes, so Parse accepts them.
func CheckNew(text, zone string) error {
	e, err := Parse(text, zone)
	if err != nil {
		return err
	}
	_, words, err := cutZone(zone, strings.Fields(text))
	if err != nil || strings.HasPrefix(words[0], "@") {
		return err
	}
	words = joinLists(words)
	for i, f := range fields[len(fields)-len(words):] {
		if err := f.checkSteps(words[i]); err != nil {
			return err
		}
	}
	if !e.isOffSwitch() && e.Next(time.Unix(0, 0)).IsZero() {
		const reason = "never ticks, because no date matches it: correct its day or its month; L is the last day of a month"
		return &countersign.MalformedError{Field: ExpressionField, Reason: reason}
	}
	return nil
}

// checkSteps refuses a step that is greater than the number of the field's values. Such a step would start again in
// each hour, day or month, and so tick more often than it says.
func (f field) checkSteps(word string) error {
	count := f.last - f.first + 1
	for item := range strings.SplitSeq(word, ",") {
		_, stepText, _ := strings.Cut(item, "/")
		if step, _ := strconv.Atoi(stepText); step > count {
			const format = `has a step of %d, but the %s has only %d values: write an interval, such as "@every 90m"`
			return &countersign.MalformedError{Field: ExpressionField, Reason: fmt.Sprintf(format, step, f.title, count)}
		}
	}
	return nil
}

// isOffSwitch reports whether the only dates are February 30 or 31, which is the usual way to turn a schedule off.
func (e Expression) isOffSwitch() bool {
	const days = 1<<30 | 1<<31
	return e.fields.Month == 1<<time.February && e.fields.Dom != 0 && e.fields.Dom&^days == 0
}

// cutZone removes CRON_TZ= or TZ= from the words of an expression, and returns the zone that counts.
func cutZone(zone string, words []string) (string, []string, error) {
	if len(words) == 0 {
		return zone, words, nil
	}
	variable, named, isSetting := strings.Cut(words[0], "=")
	switch {
	case !isSetting || !strings.EqualFold(variable, "CRON_TZ") && !strings.EqualFold(variable, "TZ"):
		return zone, words, nil
	case named == "":
		return "", nil, &countersign.MalformedError{Field: ExpressionField, Reason: "has no time zone after " + variable + "="}
	case zone != "" && !strings.EqualFold(zone, named):
		return "", nil, &countersign.MalformedError{Field: ExpressionField, Reason: fmt.Sprintf("has the time zone %.80q, and the schedule has %.80q", named, zone)}
	}
	return named, words[1:], nil
}

// loadZone also finds most zones whose names are in the wrong case. It refuses the machine's own, in which workers can differ.
func loadZone(name string) (*time.Location, error) {
	if strings.EqualFold(name, "UTC") {
		return time.UTC, nil
	}
	if !strings.EqualFold(name, "Local") {
		for _, spelling := range []string{name, titleCase(name), strings.ToUpper(name)} {
			zone, err := time.LoadLocation(spelling)
			if err == nil {
				return zone, nil
			}
		}
	}
	return nil, &countersign.MalformedError{Field: ZoneField, Reason: "is unknown"}
}

// titleCase turns america/new_york into America/New_York.
func titleCase(name string) string {
	letters := []rune(strings.ToLower(name))
	for i, letter := range letters {
		if i == 0 || !unicode.IsLetter(letters[i-1]) {
			letters[i] = unicode.ToUpper(letter)
		}
	}
	return string(letters)
}

// A period is a time in which the clocks of a zone don't change.
type period struct {
	start, end   time.Time     // zero if there is none
	offset       time.Duration // from UTC
	offsetBefore time.Duration // of the period before
}

func periodAt(t time.Time, zone *time.Location) period {
	var p period
	p.start, p.end = t.In(zone).ZoneBounds()
	if !p.end.IsZero() && !p.end.After(t) { // ZoneBounds can end a leap year a day early
		p.end = t.Add(time.Hour)
	}
	p.offset = offsetAt(t, zone)
	p.offsetBefore = offsetAt(p.start.Add(-time.Second), zone)
	return p
}

func (p period) contains(t time.Time) bool { return p.end.IsZero() || t.Before(p.end) }

func offsetAt(t time.Time, zone *time.Location) time.Duration {
	_, seconds := t.In(zone).Zone()
	return time.Duration(seconds) * time.Second
}

// isRepetition reports whether clocks show this time twice, and the other one counts. All releases leave that choice to
// time.Date, because a tick's time is its id.
func isRepetition(t time.Time, zone *time.Location) bool {
	wall := t.In(zone)
	return !time.Date(wall.Year(), wall.Month(), wall.Day(), wall.Hour(), wall.Minute(), wall.Second(), 0, zone).Equal(t)
}

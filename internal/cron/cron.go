// Package cron reads the expressions of schedules, and finds their ticks.
//
// Expressions are stored, so what release 0.2 could read keeps its ticks: the same parser reads it, and newer syntax is
// rewritten for that parser.
package cron

import (
	"fmt"
	"strings"
	"time"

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

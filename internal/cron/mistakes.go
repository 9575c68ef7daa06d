package cron

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
)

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

// Package ratetext writes rate limits as operators read them, in the console, the command and the audit log.
package ratetext

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/occurrence"
)

// A Unit is a period that has a name.
type Unit struct {
	Name   string
	Period time.Duration
}

// Units returns the named periods, the shortest first.
func Units() []Unit {
	return []Unit{{"second", time.Second}, {"minute", time.Minute}, {"hour", time.Hour}, {"day", 24 * time.Hour}}
}

// Period is as in "minute", "15 minutes" and "250ms".
func Period(period time.Duration) string {
	text := period.String()
	for _, unit := range Units() { // the longest one that fits wins
		switch {
		case period == unit.Period:
			text = unit.Name
		case period%unit.Period == 0:
			text = fmt.Sprintf("%d %ss", period/unit.Period, unit.Name)
		}
	}
	return text
}

// Limit is as in "100 per minute", "100 per minute with bursts of 10" and "none".
func Limit(limit occurrence.RateLimit) string {
	if limit == (occurrence.RateLimit{}) {
		return "none"
	}
	text := fmt.Sprintf("%d per %s", limit.Count, Period(limit.Period))
	if limit.Burst > 0 {
		text += fmt.Sprintf(" with bursts of %d", limit.Burst)
	}
	return text
}

const unlimited = "unlimited"

// Concurrency returns the number, "unlimited" for [occurrence.Unlimited], or "none" for the 0 of a named limit that has only a rate.
func Concurrency(n int) string {
	switch n {
	case 0:
		return "none"
	case occurrence.Unlimited:
		return unlimited
	}
	return fmt.Sprint(n)
}

// ParseConcurrency reads a positive whole number or "unlimited".
func ParseConcurrency(text string) (n int, ok bool) {
	if strings.EqualFold(text, unlimited) {
		return occurrence.Unlimited, true
	}
	n, err := strconv.Atoi(text)
	return n, err == nil && n > 0
}

// Package timetext reads the ages and dates that operators type. The command and the console accept the same. It also
// writes an age in words.
package timetext

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

const (
	day     = 24 * time.Hour
	mostAge = 100 * 365 * day
)

var errNoTime = errors.New("it must be like 12h, 30d, 1w, 2026-03-01 or '2026-03-01 14:30'")

// longUnit matches weeks or days at the beginning of a duration.
var longUnit = regexp.MustCompile(`^\+?(\d+(?:\.\d+)?)([wd])`)

// ParseDuration is [time.ParseDuration] with weeks and days, as in 1w or 1d12h. The result is not negative.
func ParseDuration(text string) (time.Duration, error) {
	days := 0.0
	rest := text
	for m := longUnit.FindStringSubmatch(rest); m != nil; m = longUnit.FindStringSubmatch(rest) {
		n, err := strconv.ParseFloat(m[1], 64)
		if err != nil {
			return 0, errNoTime
		}
		if m[2] == "w" {
			n *= 7
		}
		days += n
		rest = rest[len(m[0]):]
	}
	if rest == "" && text != "" {
		rest = "0"
	}
	d, err := time.ParseDuration(rest)
	sum := d + time.Duration(days*float64(day))
	if err != nil || d < 0 || days > float64(mostAge/day) || sum < 0 {
		return 0, errNoTime
	}
	return sum, nil
}

// ParseDate reads a date, with or without a time and a zone. The default zone is UTC, in which the command and the console show all times.
func ParseDate(text string) (time.Time, error) {
	text = strings.Replace(strings.TrimSuffix(strings.ToUpper(text), " UTC"), "T", " ", 1)
	for _, clock := range []string{"", " 15:04", " 15:04:05"} {
		for _, zone := range []string{"", "Z07:00", "Z0700", "Z07", " Z07:00", " Z0700"} {
			if t, err := time.Parse(time.DateOnly+clock+zone, text); err == nil && t.Year() >= 1970 && (clock != "" || zone == "") {
				return t, nil
			}
		}
	}
	return time.Time{}, errNoTime
}

// Words writes a duration in the longest unit that divides it, as in "6 minutes" and "30 days". One that no unit
// divides, such as the age of a date, is rounded down to the longest unit that it has twice.
func Words(d time.Duration) string {
	units := []struct {
		name   string
		length time.Duration
	}{{"day", day}, {"hour", time.Hour}, {"minute", time.Minute}, {"second", time.Second}}
	isWhole := d%time.Second == 0
	for _, unit := range units {
		switch {
		case d == unit.length:
			return "1 " + unit.name
		case d >= 2*unit.length && (d%unit.length == 0 || !isWhole):
			return fmt.Sprintf("%d %ss", d/unit.length, unit.name)
		}
	}
	return d.String()
}

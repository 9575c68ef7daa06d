package cron_test

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/cron"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestExpressionsInWords(t *testing.T) {
	for text, want := range map[string]string{
		"CRON_TZ=Europe/Berlin 30 9 * * MON-FRI": "every weekday at 09:30 (Europe/Berlin)",
		"TZ=Asia/Kolkata @hourly":                "every hour (Asia/Kolkata)",

		"*/15 * * * *":       "every 15 minutes",
		"0,15,30,45 * * * *": "every 15 minutes",
		"* * * * *":          "every minute",
		"*/10 * * * * *":     "every 10 seconds",
		"0 */6 * * *":        "every 6 hours (UTC)",
		"5,20 * * * *":       "every hour at minute 5 and 20 (UTC)",
		"*/45 * * * *":       "every hour at minute 0 and 45 (UTC)",
		"*/15 9-17 * * 1-5":  "every weekday, every 15 minutes from 09:00 to 17:45 (UTC)",
		"0 8, 20 * * *":      "every day at 08:00 and 20:00 (UTC)",
		"15 30 8 * * SAT,7":  "every Saturday and Sunday at 08:30:15 (UTC)",
		"0 0 * 1,7 *":        "every day in January and July at 00:00 (UTC)",
		"0 18 L * *":         "on the last day of every month at 18:00 (UTC)",
		"0 0 15,L-1 * ?":     "on the 15th and 2nd-last day of every month at 00:00 (UTC)",
		"0 0 31 * *":         "on the 31st day of every month that has one at 00:00 (UTC)",
		"0 0 13 * FRI":       "on the 13th day of every month and also every Friday at 00:00 (UTC)",
		"0 0 1-31 * FRI":     "every day at 00:00 (UTC)",
		"@daily":             "every day at 00:00 (UTC)",
		"@weekly":            "every Sunday at 00:00 (UTC)",
		"@monthly":           "on the 1st day of every month at 00:00 (UTC)",
		"@yearly":            "on the 1st day of January at 00:00 (UTC)",
		"@every 90m":         "every 90 minutes",
		"@every 1d":          "every 24 hours",
		"@every 7d":          "every 7 days",

		"*/7 * * * *": "", // it is not every 7 minutes
		"0 0 */2 * *": "",
		"0 0 30 2 *":  "",
		"0 0 29 2 *":  "",
		", * * * *":   "",
		"0 0 * * ,":   "",
	} {
		e, err := cron.Parse(text, "")
		require.NoError(t, err, text)
		assert.Equal(t, want, e.Words(), text)
	}
}

func randomExpression(r *rand.Rand) string {
	field := func(first, last int, usual string) string {
		value := func() int { return first + r.IntN(last-first+1) }
		forms := []string{
			usual, usual, usual, "*", fmt.Sprint(value()), fmt.Sprint(value()), fmt.Sprintf("%d,%d", value(), value()),
			fmt.Sprintf("%d-%d", value(), value()), fmt.Sprintf("*/%d", 1+r.IntN(last/2)), fmt.Sprintf("%d/%d", value(), 1+r.IntN(last/2)),
		}
		return forms[r.IntN(len(forms))]
	}
	dates := field(1, 31, "*")
	if r.IntN(6) == 0 {
		dates = []string{"L", fmt.Sprint("L-", r.IntN(31)), dates + ",L"}[r.IntN(3)]
	}
	return strings.Join([]string{field(0, 59, "0"), field(0, 59, "0"), field(0, 23, "*"), dates, field(1, 12, "*"), field(0, 7, "*")}, " ")
}

var (
	clockPattern    = regexp.MustCompile(`(\d\d):(\d\d)(?::(\d\d))?`)
	intervalPattern = regexp.MustCompile(`every (?:(\d+) )?(second|minute|hour)`)
	datePattern     = regexp.MustCompile(`(\d+)(?:st|nd|rd|th)(-last)?|last`)
	minutesPattern  = regexp.MustCompile(`at minute ([^(]+)`)
	numberPattern   = regexp.MustCompile(`\d+`)
)

func numberOr(text string, otherwise int) int {
	if n, err := strconv.Atoi(text); err == nil {
		return n
	}
	return otherwise
}

// secondsIn reads words as a person would, and returns the seconds of a day that they name.
func secondsIn(words string) (seconds []int) {
	for _, m := range clockPattern.FindAllStringSubmatch(words, -1) {
		seconds = append(seconds, numberOr(m[1], 0)*3600+numberOr(m[2], 0)*60+numberOr(m[3], 0))
	}
	if m := minutesPattern.FindStringSubmatch(words); m != nil {
		for hour := range 24 {
			for _, minute := range numberPattern.FindAllString(m[1], -1) {
				seconds = append(seconds, hour*3600+numberOr(minute, 0)*60)
			}
		}
		return seconds
	}
	m := intervalPattern.FindStringSubmatch(words)
	if m == nil {
		return seconds
	}
	step := numberOr(m[1], 1) * map[string]int{"second": 1, "minute": 60, "hour": 3600}[m[2]]
	from, to := 0, 24*3600-1
	if len(seconds) > 0 {
		from, to = seconds[0], seconds[1]
	}
	seconds = nil
	for s := from; s <= to; s += step {
		seconds = append(seconds, s)
	}
	return seconds
}

// namesDay reads words as a person would, and reports whether they name a day.
func namesDay(words string, day time.Time) bool {
	hasMonths, hasWeekdays := false, strings.Contains(words, "weekday")
	for n := range 12 {
		hasMonths = hasMonths || strings.Contains(words, time.Month(n+1).String())
		hasWeekdays = hasWeekdays || strings.Contains(words, time.Weekday(n%7).String())
	}
	if hasMonths && !strings.Contains(words, day.Month().String()) {
		return false
	}
	dates := datePattern.FindAllStringSubmatch(words, -1)
	length := day.AddDate(0, 1, -day.Day()).Day()
	if len(dates) == 0 && !hasWeekdays {
		return true
	}
	isDate := slices.ContainsFunc(dates, func(m []string) bool {
		if strings.HasSuffix(m[0], "last") {
			return day.Day() == length+1-numberOr(m[1], 1)
		}
		return day.Day() == numberOr(m[1], 0)
	})
	isWorkday := day.Weekday() != time.Saturday && day.Weekday() != time.Sunday
	return isDate || strings.Contains(words, day.Weekday().String()) || (isWorkday && strings.Contains(words, "weekday"))
}

func TestWordsNameExactlyTheTicks(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 0))
	zone, err := time.LoadLocation("Asia/Kathmandu") // 5:45 from UTC, all year
	require.NoError(t, err)
	described := 0
	for range 600 {
		text := randomExpression(r)
		e, err := cron.Parse(text, zone.String())
		if err != nil || e.Words() == "" {
			continue
		}
		described++
		words := e.Words()
		var tickingDay, next time.Time
		for day := time.Date(2027, 12, 1, 0, 0, 0, 0, zone); day.Year() < 2029; day = day.AddDate(0, 0, 1) {
			if next.Before(day) {
				next = e.Next(day.Add(-time.Second))
			}
			ticks := next.Before(day.AddDate(0, 0, 1))
			require.Equal(t, ticks, namesDay(words, day), "%s: %s, on %s", text, words, day)
			if ticks {
				tickingDay = day
			}
		}
		var seconds []int
		for at := e.Next(tickingDay.Add(-time.Second)); at.Before(tickingDay.AddDate(0, 0, 1)); at = e.Next(at) {
			seconds = append(seconds, int(at.Sub(tickingDay)/time.Second))
		}
		require.True(t, slices.Equal(seconds, secondsIn(words)), "%s: %s", text, words)
	}
	assert.Greater(t, described, 150)
}

func TestLastIsTheTickBeforeTheNext(t *testing.T) {
	r := rand.New(rand.NewPCG(2, 0))
	texts := []string{"@every 90m", "@every 7d", "0 0 29 2 *", "30 2 * * *"}
	for range 100 {
		texts = append(texts, randomExpression(r))
	}
	for _, text := range texts {
		e, err := cron.Parse(text, "Europe/Berlin")
		if err != nil {
			continue
		}
		first := e.Next(time.Date(2027, 3, 26, 0, 0, r.IntN(3*24*3600), 0, time.UTC)) // around a change of the clocks
		if first.IsZero() {
			assert.Zero(t, e.Last(time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)), text)
			continue
		}
		second := e.Next(first)
		assert.Equal(t, first, e.Last(first), text)
		assert.Equal(t, first, e.Last(second.Add(-time.Millisecond)), text)
	}
}

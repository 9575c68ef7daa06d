package cron

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
	_ "time/tzdata" // the zones of the tests exist on every machine

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	robfig "github.com/robfig/cron/v3"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func mustParse(t *testing.T, text, zone string) Expression {
	t.Helper()
	e, err := Parse(text, zone)
	require.NoError(t, err, text)
	return e
}

func ticksBetween(e Expression, after, until time.Time) (all []time.Time) {
	for tick := e.Next(after); !tick.IsZero() && !tick.After(until); tick = e.Next(tick) {
		all = append(all, tick)
	}
	return all
}

func TestSpellingsAreEqual(t *testing.T) {
	groups := [][]string{
		{"0 8 * * 0", "0 8 * * 7", "0 8 * * Sunday", "0 8 ? * SUN", "0 0 8 * * 7-7", " 0\t8 * * sun\n", "CRON_TZ=utc 0 8 * * 0"},
		{"0 8 * * 0,6", "0 8 * * SAT-SUN", "0 8 * * 6-7", "0 8 * * Saturday,Sunday"},
		{"0 8 * * *", "0 8 * * 1-7", "0 8 * * MON-SUN", "0 8 * * 0-7", "0 8 1-31 1-12 *", "0 8 1-31 * MON", "0 8 5 * 0-6", "0 8 *,L * *", "0 8 L * 0-6"},
		{"0 8 * * 1,3,5", "0 8 * * 1/2", "0 8 * * Monday-Friday/2"},
		{"0 8 * * 0,1,3,5", "0 8 * * 1-7/2"},
		{"0 8 * * 0-2", "0 8 * * 7-2", "0 8 * * sun-tues"},
		{"0 0,1,22,23 * 1,2,11,12 *", "0 22-1 * November-FEB *"},
		{"0 * * * *", "@hourly", "@HOURLY", "0 */1 * * *", "0 0-23 * * *", "0 ? * * *", "0 0 * * * ?"},
		{"*/30 * * * * *", "0,30 * * * * *"},
		{"@every 36h", "@EVERY 1d 12h", "TZ=Europe/Berlin @every 2160m"},
		{"CRON_TZ=America/New_York @daily", "tz=america/new_york 0 0 * * *"},
		{"@daily"},
		{"0 8 L * *", "0 8 l * ?", "0 0 8 L * ?", "0 8 L-0 * *", "0 8 L,L * *"},
		{"0 8 L-1 * *"},
		{"0 8 15,L * *", "0 8 L, 15 * *"},
		{"0 8 15 * *"},
		{"0 8 28-31 * *", "0 8 28-L * *"},
		{"0 8,20 * * *", "0 8, 20 * * *", "0 8 ,20 * * *", "0 8 , 20 * * *", "0 0 8, 20 * * *", "0 8,20, * * *"},
		{"0 8 * * 1,2", "0 8 * * Mon, Tue"},
	}
	for i, group := range groups {
		for _, text := range group {
			for k, other := range groups {
				assert.Equal(t, i == k, mustParse(t, text, "").Equal(mustParse(t, other[0], "")), "%q and %q", text, other[0])
			}
		}
	}
	assert.True(t, mustParse(t, "CRON_TZ=Europe/Berlin @daily", "Europe/Berlin").Equal(mustParse(t, "@daily", "europe/berlin")))
}

func TestMistakesAreRefused(t *testing.T) {
	for _, text := range []string{
		"", "* * * *", "* * * * * * *", "60 * * * *", "0 24 * * *", "0 8 * * 8", "0 8 * * 1-8", "0 8 0 * *", "0 8 * * mo", "0 8 * * 1-2-3", "0 8 * * 1-5/0",
		"0 8 LW * *", "0 8 L-31 * *", "0 8 L- * *", "0 8 L-+1 * *", "0 8 L/2 * *", "0 8 5L * *", "0 8 -L * *", "0 8 * * L", "0 8 * * 5L", "0 L * * *", "0 8 * L *",
		"0 12 * * ? *", "0 8 ? * 2 *", "@reboot", "@daily now", "@every", "@every 0s", "@every -1h", "@every 1500ms", "@every 999999d", "@every day",
		"TZ=", "TZ=UTC", "TZ= @daily", "TZ=UTC TZ=UTC @daily", "TZ=UTC TZ=UTC * * * *", "TZ=Local @daily", "TZ=local @daily", "CRON_TZ=Mars/Olympus @daily",
	} {
		_, err := Parse(text, "")
		assert.ErrorIs(t, err, countersign.ErrMalformed, "%q", text)
	}
	_, err := Parse("CRON_TZ=Asia/Tokyo @daily", "Europe/Berlin")
	assert.ErrorIs(t, err, countersign.ErrMalformed)
}

func TestErrorNamesTheField(t *testing.T) {
	for text, want := range map[string]string{
		"0 24 * * *":      `the hour is "24": write values from 0 to 23`,
		"0 0 LW * *":      `the day of the month is "LW": write values from 1 to 31`,
		"0 8 * * MON–FRI": `the day of the week is "MON–FRI": write values from 0 to 6`,
		"0 8 * * * 2027":  "of six fields the first is the second",
	} {
		_, err := Parse(text, "")
		assert.ErrorContains(t, err, want)
	}
}

func TestSomeExpressionsNeverTick(t *testing.T) {
	now := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	for _, text := range []string{"0 0 30 2 *", "* * 31 4,6 *", ", * * * *", "0 0 , * *", "0 0 * , *", "0 0 L-29 2 *", "0 0 L , *"} {
		assert.Zero(t, mustParse(t, text, "Europe/Berlin").Next(now), text)
	}
	assert.Equal(t, time.Date(2028, 2, 28, 23, 0, 0, 0, time.UTC), mustParse(t, "0 0 29 2 *", "Europe/Berlin").Next(now))
}

func TestEveryIsCountedFrom1970(t *testing.T) {
	e := mustParse(t, "@every 7m", "")
	for after, want := range map[int64]int64{-421: -420, -1: 0, 0: 420, 419: 420, 420: 840} {
		assert.Equal(t, want, e.Next(time.Unix(after, 999)).Unix())
	}
}

// randomExpression returns five fields in the syntax of release 1c69713.
func randomExpression(r *rand.Rand) string {
	var words []string
	for _, f := range fields[1:] {
		low := f.first + r.IntN(f.last-f.first+1)
		high := low + r.IntN(f.last-low+1)
		forms := []string{"*", "*", "?", "*/1", "*/%[3]d", "%[1]d", "%[1]d/%[3]d", "%[1]d-%[2]d", "%[1]d-%[2]d/%[3]d", "%[1]d,%[2]d", "*,%[1]d", fmt.Sprint(f.first, "-", f.last)}
		form := forms[r.IntN(len(forms))]
		if strings.Contains(form, "%") {
			form = fmt.Sprintf(form, low, high, 1+r.IntN(4))
		}
		words = append(words, form)
	}
	return strings.Join(words, " ")
}

func TestStoredExpressionsKeepTheirTicks(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		text := randomExpression(r)
		released, err := robfig.ParseStandard(text)
		require.NoError(t, err)
		after := time.Unix(1_800_000_000+r.Int64N(100_000_000), 0).UTC()
		require.Equal(t, released.Next(after), mustParse(t, text, "").Next(after), "%q after %v", text, after)
	}
}

// oracleTicks looks at each minute of real time, and at each one that the clocks skip.
func oracleTicks(text string, zone *time.Location, after, until time.Time) (all []time.Time) {
	parsed, _ := robfig.ParseStandard(text)
	spec := parsed.(*robfig.SpecSchedule)
	has := func(set uint64, n int) bool { return set&(1<<n) != 0 }
	matches := func(wall time.Time) bool {
		isDay := has(spec.Dom, wall.Day()) && has(spec.Dow, int(wall.Weekday()))
		return isDay && has(spec.Minute, wall.Minute()) && has(spec.Hour, wall.Hour()) && has(spec.Month, int(wall.Month()))
	}
	wallAt := func(t time.Time) time.Time { return t.Add(offsetAt(t, zone)) }
	isHourly := spec.Hour&allHours == allHours
	for t := after.Add(time.Minute); !t.After(until); t = t.Add(time.Minute) {
		wall := wallAt(t)
		once := time.Date(wall.Year(), wall.Month(), wall.Day(), wall.Hour(), wall.Minute(), 0, 0, zone)
		if matches(wall) && (isHourly || once.Equal(t)) {
			all = append(all, t)
		}
		expected := wallAt(t.Add(-time.Minute)).Add(time.Minute)
		for skipped := expected; !isHourly && skipped.Before(wall); skipped = skipped.Add(time.Minute) {
			if matches(skipped) {
				all = append(all, t.Add(skipped.Sub(expected)))
			}
		}
	}
	slices.SortFunc(all, time.Time.Compare)
	return slices.Compact(all)
}

func TestTicksFollowTheOracleWhenClocksChange(t *testing.T) {
	tier.Slow(t)
	changes := map[string][]string{
		"Europe/Berlin":       {"2027-03-28", "2027-10-31", "2040-12-31"},
		"America/New_York":    {"2027-03-14", "2027-11-07"},
		"Australia/Lord_Howe": {"2027-04-03", "2027-10-02"}, // half an hour
		"America/Havana":      {"2027-03-14", "2027-11-07"}, // at midnight
		"America/Santiago":    {"2027-04-04", "2027-09-05"}, // back into the day before
		"Pacific/Chatham":     {"2027-04-03", "2027-09-25"}, // at 02:45
		"Antarctica/Troll":    {"2027-03-28", "2027-10-31"}, // two hours
		"Europe/Dublin":       {"2027-03-28", "2027-10-31"},
		"Asia/Pyongyang":      {"2018-05-04"}, // from 23:30 into the next day
		"Pacific/Apia":        {"2011-12-30"}, // a skipped day
		"Pacific/Kwajalein":   {"1969-09-30"}, // 23 hours twice
	}
	expressions := []string{
		"0 * * * *", "*/20 */1 * * *", "15 * * * SUN", "45 * * * SAT", "0 0 * * *", "30 0 * * SUN", "45 23 * * *", "30 1 * * *", "30 2 * * *",
		"15,40 2 * * *", "0,50 2,3 * * *", "*/10 0-22 * * *", "0 */2 * * *", "0 8 30 * *", "0 8 * * FRI",
	}
	for name, days := range changes {
		zone, err := time.LoadLocation(name)
		require.NoError(t, err)
		for _, date := range days {
			day, err := time.Parse(time.DateOnly, date)
			require.NoError(t, err)
			after := day.AddDate(0, 0, -1)
			until := day.AddDate(0, 0, 2)
			require.Equal(t, date == "2040-12-31", offsetAt(after, zone) == offsetAt(until, zone), "do clocks change in %s on %s?", name, date)
			for _, text := range expressions {
				e := mustParse(t, text, name)
				want := oracleTicks(text, zone, after, until)
				require.Equal(t, want, ticksBetween(e, after, until), "%q in %s around %s", text, name, date)
				for from := after; len(want) > 0; from = from.Add(17 * time.Minute) { // a worker can look at any time
					want = slices.DeleteFunc(want, func(tick time.Time) bool { return !tick.After(from) })
					if len(want) > 0 && !e.Next(from).Equal(want[0]) {
						t.Fatalf("%q in %s after %v: got %v, want %v", text, name, from, e.Next(from), want[0])
					}
				}
			}
		}
	}
}

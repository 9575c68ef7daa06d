package cron

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestLastDayHasTheseTicks(t *testing.T) {
	for _, c := range []struct{ text, after, want string }{
		{"0 8 L * *", "2027-01-31T07:59:59Z", "2027-01-31T08:00:00Z 2027-02-28T08:00:00Z 2027-03-31T08:00:00Z 2027-04-30T08:00:00Z"},
		{"59 59 23 L * ?", "2027-12-31T23:59:58Z", "2027-12-31T23:59:59Z 2028-01-31T23:59:59Z 2028-02-29T23:59:59Z"},
		{"0 0 1,L 2 *", "2028-01-31T23:59:59Z", "2028-02-01T00:00:00Z 2028-02-29T00:00:00Z 2029-02-01T00:00:00Z 2029-02-28T00:00:00Z"},
		{"0 0 L * MON", "2027-03-28T00:00:00Z", "2027-03-29T00:00:00Z 2027-03-31T00:00:00Z 2027-04-05T00:00:00Z"},
		{"0 0 L-30 * *", "2027-01-01T00:00:00Z", "2027-03-01T00:00:00Z 2027-05-01T00:00:00Z"},
		{"0 0 L-28 2 *", "2096-02-01T00:00:00Z", "2104-02-01T00:00:00Z"}, // 2100 is no leap year
		{"TZ=Pacific/Auckland 0 0 L * *", "2027-01-01T00:00:00Z", "2027-01-30T11:00:00Z 2027-02-27T11:00:00Z"},
		{"TZ=America/Los_Angeles 0 23 L * *", "2027-02-01T00:00:00Z", "2027-02-01T07:00:00Z 2027-03-01T07:00:00Z"},
		{"TZ=Europe/Berlin 30 2 L * *", "2030-03-01T00:00:00Z", "2030-03-31T01:30:00Z 2030-04-30T00:30:00Z"}, // clocks skip that time
		{"TZ=Europe/Berlin 30 2 L * *", "2027-10-01T00:00:00Z", "2027-10-31T01:30:00Z 2027-11-30T01:30:00Z"}, // clocks repeat it
	} {
		e := mustParse(t, c.text, "")
		tick, err := time.Parse(time.RFC3339, c.after)
		require.NoError(t, err)
		for want := range strings.FieldsSeq(c.want) {
			tick = e.Next(tick)
			assert.Equal(t, want, tick.Format(time.RFC3339), c.text)
		}
	}
}

// The same ticks come from twelve expressions with a number in place of L, one for each month.
func TestLastDayTicksLikeItsNumber(t *testing.T) {
	for _, name := range []string{"UTC", "Europe/Berlin", "America/Havana", "Pacific/Kiritimati"} {
		zone, err := time.LoadLocation(name)
		require.NoError(t, err)
		for year := 2027; year <= 2030; year++ {
			after := time.Date(year, 1, 1, 0, 0, -1, 0, zone)
			until := time.Date(year+1, 1, 1, 0, 0, -1, 0, zone)
			for _, form := range []string{"30 0,2,23 %s %s *", "0 * %s %s *", "0 8 15,%s %s FRI"} {
				for _, before := range []int{0, 3} {
					var want []time.Time
					for month := time.January; month <= time.December; month++ {
						day := time.Date(year, month+1, -before, 0, 0, 0, 0, time.UTC).Day()
						numbered := fmt.Sprintf(form, strconv.Itoa(day), month)
						want = append(want, ticksBetween(mustParse(t, numbered, name), after, until)...)
					}
					slices.SortFunc(want, time.Time.Compare)
					text := fmt.Sprintf(form, fmt.Sprint("L-", before), "*")
					require.Equal(t, want, ticksBetween(mustParse(t, text, name), after, until), "%q in %s in %d", text, name, year)
				}
			}
		}
	}
}

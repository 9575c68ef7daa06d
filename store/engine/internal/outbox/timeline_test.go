package outbox

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Rows appear at any time in the past, and some stay for long. Each must be seen in time, and then in each read until it is gone.
func TestTimelineHidesNoRow(t *testing.T) {
	const seed, limit = 1, 1000
	random := rand.New(rand.NewPCG(seed, 0))
	type row struct {
		at       int64
		deadline time.Time
	}
	var rows []row
	line := newTimeline()
	clock := time.Unix(1_000_000, 0)
	for range 3000 {
		if random.IntN(4) == 0 {
			lateness := time.Duration(random.Int64N(1<<random.IntN(26))) * time.Microsecond
			rows = append(rows, row{clock.Add(-lateness).UnixMicro(), clock.Add(min(lateness, longestRecheck))})
		}
		clock = clock.Add(time.Duration(1+random.IntN(50)) * time.Millisecond)
		r := reading{clock: clock, now: clock.UnixMicro(), limit: limit}
		for i, row := range rows {
			isSeen := slices.ContainsFunc(line, func(s span) bool { return s.isDue(clock) && s.after < row.at && row.at <= s.until })
			require.True(t, isSeen || clock.Before(row.deadline), "seed %d", seed)
			if isSeen {
				r.times = append(r.times, row.at)
				rows[i].deadline = clock
			}
		}
		slices.Sort(r.times)
		line = line.after(r)
		rows = slices.DeleteFunc(rows, func(row row) bool { return row.deadline.Equal(clock) && random.IntN(50) == 0 })

		end := int64(beforeAllTimes)
		for _, s := range line {
			require.True(t, s.after == end && s.until > end, "seed %d: %v", seed, line)
			end = s.until
		}
		require.EqualValues(t, int64(math.MaxInt64), end)
		require.Less(t, len(line), 120)
	}
}

func TestTimelineClearsNothingBehindAFullPage(t *testing.T) {
	clock := time.Now()
	line := newTimeline().after(reading{clock: clock, now: 100, times: []int64{10, 20}, limit: 2})
	require.Len(t, line, 2)
	require.EqualValues(t, 9, line[1].after)
}

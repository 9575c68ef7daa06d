package occurrence_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// ticks returns the ticks between two times, as they are recorded by somebody who polls after each step.
func ticks(t *testing.T, s occurrence.Schedule, step time.Duration, from, to string) (all []string) {
	t.Helper()
	through, err := time.Parse(time.RFC3339, from)
	require.NoError(t, err)
	end, err := time.Parse(time.RFC3339, to)
	require.NoError(t, err)
	for now := through; !now.After(end); now = now.Add(step) {
		due, next, err := s.Ticks(through, now)
		require.NoError(t, err)
		assert.True(t, next.After(now))
		for _, tick := range due {
			all = append(all, tick.Format(time.RFC3339))
		}
		through = now
	}
	return all
}

// When clocks change, a tick at a fixed hour comes once that day, and one of every hour each real hour.
func TestTicksWhenClocksChange(t *testing.T) {
	const step = 15 * time.Minute
	daily := occurrence.Schedule{Cron: "30 2 * * *", TimeZone: "Europe/Berlin"}
	assert.Equal(t, []string{"2026-03-28T01:30:00Z", "2026-03-29T01:30:00Z", "2026-03-30T00:30:00Z"}, ticks(t, daily, step, "2026-03-28T00:00:00Z", "2026-03-30T12:00:00Z"))
	assert.Equal(t, []string{"2026-10-24T00:30:00Z", "2026-10-25T01:30:00Z", "2026-10-26T01:30:00Z"}, ticks(t, daily, step, "2026-10-24T00:00:00Z", "2026-10-26T12:00:00Z"))
	hourly := occurrence.Schedule{Cron: "0 * * * *", TimeZone: "Europe/Berlin"}
	assert.Len(t, ticks(t, hourly, step, "2026-03-28T23:30:00Z", "2026-03-29T22:15:00Z"), 23)
	assert.Len(t, ticks(t, hourly, step, "2026-10-24T22:30:00Z", "2026-10-25T22:45:00Z"), 24)
	// West of Greenwich, time.Date moves a time that does not exist to the hour before.
	assert.Equal(t, []string{"2026-03-08T06:00:00Z", "2026-03-08T07:00:00Z"}, ticks(t, occurrence.Schedule{Cron: "0 1,2 * * *", TimeZone: "America/New_York"}, step, "2026-03-08T00:00:00Z", "2026-03-08T23:00:00Z"))
	assert.Equal(t, []string{"2026-03-08T05:00:00Z"}, ticks(t, occurrence.Schedule{Cron: "@daily", TimeZone: "America/Havana"}, step, "2026-03-07T12:00:00Z", "2026-03-08T23:00:00Z"))
	assert.Equal(t, []string{"2026-01-05T08:00:00Z"}, ticks(t, occurrence.Schedule{Cron: "0 8 * * MON"}, step, "2026-01-04T00:00:00Z", "2026-01-08T00:00:00Z"))
}

// A process that lives for a minute only, again and again, records an hourly tick.
func TestDeploysDoNotStarveASchedule(t *testing.T) {
	for _, missed := range []occurrence.Missed{occurrence.MissedLast, occurrence.MissedSkip, occurrence.MissedAll} {
		s := occurrence.Schedule{Cron: "@hourly", Missed: missed}
		assert.Len(t, ticks(t, s, time.Minute, "2026-01-04T00:00:30Z", "2026-01-04T12:30:00Z"), 12, missed)
	}
}

// After a year without a worker, the last ticks are found at once.
func TestTicksAfterALongTime(t *testing.T) {
	now := time.Date(2026, 2, 3, 4, 5, 6, 0, time.UTC)
	for cron, last := range map[string]time.Time{"* * * * *": now.Truncate(time.Minute), "@hourly": now.Truncate(time.Hour), "@yearly": time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)} {
		for missed, want := range map[occurrence.Missed]int{occurrence.MissedLast: 1, occurrence.MissedAll: occurrence.MaxMissedTicks} {
			if cron == "@yearly" {
				want = min(want, 3)
			}
			due, _, err := occurrence.Schedule{Cron: cron, Missed: missed}.Ticks(now.AddDate(-3, 0, 0), now)
			require.NoError(t, err)
			require.Len(t, due, want, cron)
			assert.Equal(t, last, due[want-1], cron)
		}
	}
}

func TestSchedulesAreChecked(t *testing.T) {
	good := occurrence.Schedule{ID: "s", Trigger: "t", Cron: "*/5 9-17 * * 1-5", TimeZone: "America/New_York", Payload: []byte("1")}
	require.NoError(t, good.Check())
	for _, change := range []func(s *occurrence.Schedule){
		func(s *occurrence.Schedule) { s.ID = "" }, func(s *occurrence.Schedule) { s.Trigger = "" }, func(s *occurrence.Schedule) { s.Cron = "" }, func(s *occurrence.Schedule) { s.Cron = "* * * *" },
		func(s *occurrence.Schedule) { s.Cron = "TZ=0" }, func(s *occurrence.Schedule) { s.Cron = "@every 1ms" }, func(s *occurrence.Schedule) { s.Cron = "61 * * * *" },
		func(s *occurrence.Schedule) { s.TimeZone = "Mars/Olympus" }, func(s *occurrence.Schedule) { s.TimeZone = "Local" }, func(s *occurrence.Schedule) { s.Missed = "some" },
	} {
		bad := good
		change(&bad)
		assert.ErrorIs(t, bad.Check(), countersign.ErrMalformed, "%+v", bad)
	}
}

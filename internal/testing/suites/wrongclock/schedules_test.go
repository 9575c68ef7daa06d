package wrongclock

import (
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// tickAfter returns the error of the only schedule, which the worker must have been told too.
func (w *world) tickAfter(passed time.Duration) (lastError string) {
	w.Helper()
	w.Advance(passed)
	_, err := w.db.TickSchedules(w.Context(), countersign.DefaultScope())
	told := port.Of(w.db).Schedules().TakeScheduleProblems(countersign.DefaultScope())
	require.NoError(w, err)
	schedules, err := w.db.ListSchedules(w.Context(), countersign.DefaultScope())
	require.NoError(w, err)
	require.Len(w, schedules, 1)
	lastError = schedules[0].LastError
	if lastError == "" {
		assert.Empty(w, told)
	} else {
		require.Len(w, told, 1)
		assert.Equal(w, lastError, told[0].LastError)
	}
	return lastError
}

func (w *world) countWaiting() int {
	status, err := w.db.ReadQueue(w.Context(), countersign.DefaultScope())
	require.NoError(w, err)
	return status[0].Counts[occurrence.Waiting]
}

const week = 7 * day

func (w *world) scheduleWeekly(id string, missed occurrence.Missed) {
	require.NoError(w, mail.Schedule(w.Context(), w.db, "@every 168h", "", &occurrence.ScheduleOptions{ID: id, Missed: missed}))
}

func TestScheduleSaysThatItsTicksHaveRunEarly(t *testing.T) {
	const told = "was recorded early"
	inWorld(t, "all", func(w *world) {
		w.scheduleWeekly("a", occurrence.MissedAll)
		require.Empty(w, w.tickAfter(52*week))
		require.Contains(w, w.tickAfter(-52*week), told)
		w.restart()
		w.scheduleWeekly("a", occurrence.MissedAll)
		assert.Contains(w, w.tickAfter(0), told)
		assert.Contains(w, w.tickAfter(51*week), told)
		assert.Empty(w, w.tickAfter(week))
		assert.Equal(w, 52, w.countWaiting())
		assert.Empty(w, w.tickAfter(week))
		assert.Equal(w, 53, w.countWaiting())
		assert.Empty(w, w.verify())
	})
	inWorld(t, "last", func(w *world) {
		w.scheduleWeekly("a", occurrence.MissedLast)
		require.Empty(w, w.tickAfter(52*week))
		assert.Empty(w, w.tickAfter(-52*week))
		assert.Contains(w, w.tickAfter(51*week), told)
		assert.Empty(w, w.tickAfter(week))
	})
	inWorld(t, "behind", func(w *world) {
		w.scheduleWeekly("a", occurrence.MissedAll)
		require.Empty(w, w.tickAfter(3*week))
		w.tickAfter(-2 * week)
		assert.Empty(w, w.tickAfter(2*week), "the clock is right again")
	})
	inWorld(t, "another id", func(w *world) {
		w.scheduleWeekly("a", occurrence.MissedAll)
		w.tickAfter(52 * week)
		w.tickAfter(-52 * week)
		require.NoError(w, w.db.RemoveSchedule(w.Context(), occurrence.RemoveSchedule{ID: "a"}))
		w.scheduleWeekly("b", occurrence.MissedAll)
		assert.Empty(w, w.tickAfter(week))
		assert.Equal(w, 53, w.countWaiting())
	})
}

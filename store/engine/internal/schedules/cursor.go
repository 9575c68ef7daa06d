package schedules

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// A schedule's cursor is the time after which its ticks are still to be recorded. That is its Through, unless the clock was set back.
//
// Through stays where it is then, and the entry in the wake index is the cursor until the clock has reached Through again. That is
// right whichever time was the wrong one:
//
//   - If the clock was ahead, the schedule goes on ticking. A tick that has run early has its id, so it does not run again.
//   - If the clock is behind and gets corrected, the schedule goes on from Through, and makes up for no ticks from before that.

// isSetBack reports whether the cursor of a schedule is not its Through.
func isSetBack(row schema.ScheduleRow, now time.Time) bool {
	return clockjump.IsAhead(row.Through, now) || (row.Through.After(now) && row.IsRewound())
}

// cursorOf returns the cursor of a schedule. It reads only at the first look after the clock was set back.
func cursorOf(ctx context.Context, db driver.Reader, scope countersign.Scope, row schema.ScheduleRow, now time.Time) (time.Time, error) {
	if !isSetBack(row, now) {
		return row.Through, nil
	}
	if row.IsRewound() && row.Wake.At <= now.UnixMicro() {
		return time.UnixMicro(row.Wake.At - 1), nil
	}
	_, following, _ := row.Ticks(now, now) // planTicks reports the error
	if following.IsZero() || following.UnixMicro() == row.Wake.At {
		return now, nil
	}
	return lastRecordedTick(ctx, db, scope, row, now)
}

// lastRecordedTick returns the latest tick until now that has a job, or now if none of the recent ones has. The ticks after it were
// missed while the clock was wrong.
func lastRecordedTick(ctx context.Context, db driver.Reader, scope countersign.Scope, row schema.ScheduleRow, now time.Time) (time.Time, error) {
	const years = 10 // more than lie between any two ticks
	all := row.Schedule
	all.Missed = occurrence.MissedAll
	recent, _, _ := all.Ticks(now.AddDate(-years, 0, 0), now) // the caller has parsed it
	missing, err := withoutRecorded(ctx, db, scope, row, slices.Clone(recent))
	for _, at := range slices.Backward(recent) {
		if !slices.ContainsFunc(missing, at.Equal) {
			return at, err
		}
	}
	return now, err
}

package schedules

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A schedule's cursor is the time after which its ticks are still to be recorded. That is its Through, unless the clock was set back.
//
// Through stays where it is then, and the entry in the wake index is the cursor until the clock has reached Through again. That is
// right whichever time was the wrong one:
//
//   - If the clock was ahead, the schedule goes on ticking. A tick that has run early has its id, so it does not run again.
//     While that is true of its next tick, the schedule's error says so.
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

// earlyTickPrefix begins the error of a schedule whose next tick has a job already.
const earlyTickPrefix = "the database's clock was set back"

// noteEarlyTicks gives a schedule an error while its next tick will record nothing. With MissedAll, one jump can use up the ticks of
// years. They are not recorded again under other ids, because their handlers have run, and may have billed.
func noteEarlyTicks(ctx context.Context, db driver.Reader, scopes map[int64]countersign.Scope, plans []*tickPlan) error {
	ids := table.Find(jobqueue.NumberByID)
	byJob := map[[32]byte]*schema.ScheduleRow{}
	for _, plan := range plans {
		row := &plan.after
		if !plan.isUnreadable && strings.HasPrefix(row.LastError, earlyTickPrefix) {
			row.LastError = ""
		}
		if row.IsRewound() && row.LastError == "" {
			id := jobOfTick(scopes[row.Queue], *row, time.UnixMicro(row.Wake.At))
			byJob[id] = row
			ids.Add(schema.IDRow{Queue: row.Queue, ID: id})
		}
	}
	if len(byJob) == 0 {
		return nil
	}
	err := db.Read(ctx, &ids.Read)
	for job := range ids.Each {
		row := byJob[job.ID]
		row.LastError = earlyTickError(*row)
	}
	return err
}

func earlyTickError(row schema.ScheduleRow) string {
	const format = "%s from %s, so the tick of %s was recorded early and won't run again: " +
		"to run such ticks a second time, remove the schedule and set it with another id"
	next := time.UnixMicro(row.Wake.At)
	return fmt.Sprintf(format, earlyTickPrefix, row.Through.UTC().Format(time.RFC3339), next.UTC().Format(time.RFC3339))
}

package backfill

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/cron"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

const scheduleColumns = "queue_key schedule_id trigger_id cron time_zone missed last_error"

var (
	schedulesAfter = table.NewQuery(schema.ScheduleTable, "", "queue_key schedule_id", table.Show(scheduleColumns))
	lockSchedule   = table.NewQuery(schema.ScheduleTable, "queue_key schedule_id", "", table.Locked, table.Show(scheduleColumns))
	setLastError   = table.Setting(&schema.ScheduleTable.Table, "last_error")
)

// clearSyntaxErrors clears the errors that workers of 1c69713 and 8df8771 have left in schedules with a newer syntax.
//
// Missing entries of the wake index need no backfill: the first tick of a process reads all schedules, and corrects them.
func clearSyntaxErrors(ctx context.Context, db driver.Driver, at *position) (isLast bool, err error) {
	after := schema.ScheduleRow{Queue: at.Key}
	after.ID = at.Name
	page := table.Find(schedulesAfter, after)
	page.Limit = pageRows
	if err := db.Read(ctx, &page.Read); err != nil {
		return false, err
	}
	for row := range page.Each {
		at.Key = row.Queue
		at.Name = row.ID
	}
	isLast = page.Found.Len() < pageRows
	wrong := slices.DeleteFunc(page.Rows(), func(row schema.ScheduleRow) bool { return !hasFalseSyntaxError(row) })
	if len(wrong) == 0 {
		return isLast, nil
	}
	return isLast, change(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		locked := table.Find(lockSchedule, wrong...)
		if err := tx.Read(ctx, &locked.Read); err != nil {
			return err
		}
		cleared := table.Update(schema.ScheduleTable, setLastError)
		for row := range locked.Each {
			if hasFalseSyntaxError(row) {
				row.LastError = ""
				cleared.Add(row)
			}
		}
		return tx.Write(ctx, cleared.Write)
	})
}

func hasFalseSyntaxError(row schema.ScheduleRow) bool {
	isAbout := func(field string) bool {
		return strings.HasPrefix(row.LastError, (&countersign.MalformedError{Field: field}).Error())
	}
	if row.LastError == "" || row.Check() != nil {
		return false
	}
	if isAbout(cron.ZoneField) { // if this machine knows the name as it is, the other one lacks its time zones
		_, err := time.LoadLocation(row.TimeZone)
		return err != nil
	}
	return isAbout(cron.ExpressionField)
}

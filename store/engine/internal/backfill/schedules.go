package backfill

import (
	"context"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/cron"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

const scheduleColumns = "queue_key schedule_id trigger_id cron time_zone missed last_error"

var scheduleRepair = rowRepair[schema.ScheduleRow]{
	after: table.NewQuery(schema.ScheduleTable, "", "queue_key schedule_id", table.Show(scheduleColumns)),
	lock:  table.NewQuery(schema.ScheduleTable, "queue_key schedule_id", "", table.Locked, table.Show(scheduleColumns)),
	table: schema.ScheduleTable,
	set:   table.Setting(&schema.ScheduleTable.Table, "last_error"),
	fix: func(row *schema.ScheduleRow) bool {
		isFalse := hasFalseSyntaxError(*row)
		row.LastError = ""
		return isFalse
	},
}

// clearSyntaxErrors clears the errors that workers of 1c69713 and 8df8771 have left in schedules with a newer syntax.
//
// Missing entries of the wake index need no backfill: the first tick of a process reads all schedules, and corrects them.
func clearSyntaxErrors(ctx context.Context, db driver.Driver, at *position) (isLast bool, err error) {
	after := schema.ScheduleRow{Queue: at.Key}
	after.ID = at.Name
	last, isLast, err := scheduleRepair.page(ctx, db, after)
	at.Key = last.Queue
	at.Name = last.ID
	return isLast, err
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

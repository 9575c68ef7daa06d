package backfill

import (
	"context"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/cron"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A rowRepair updates the wrong rows of a table, if each row alone tells whether it is wrong.
type rowRepair[R any] struct {
	table       *table.Table[R]
	after, lock *table.Query[R]
	set         *driver.Change
	fix         func(row *R) (wasWrong bool)
}

// page repairs the page after a row, and returns its last row.
func (r rowRepair[R]) page(ctx context.Context, db driver.Driver, after R) (last R, isLast bool, err error) {
	page := table.Find(r.after, after)
	page.Limit = pageRows
	if err := db.Read(ctx, &page.Read); err != nil || page.Found.Len() == 0 {
		return after, true, err
	}
	if wrong := r.fixed(page); len(wrong) > 0 {
		err = change(ctx, db, func(ctx context.Context, tx driver.Tx) error {
			locked := table.Find(r.lock, wrong...)
			if err := tx.Read(ctx, &locked.Read); err != nil {
				return err
			}
			return tx.Write(ctx, table.Update(r.table, r.set, r.fixed(locked)...).Write)
		})
	}
	return page.Row(page.Found.Len() - 1), page.Found.Len() < pageRows, err
}

// fixed returns the wrong rows of a read as they should be.
func (r rowRepair[R]) fixed(read *table.Read[R]) (rows []R) {
	for row := range read.Each {
		if r.fix(&row) {
			rows = append(rows, row)
		}
	}
	return rows
}

var concurrencyRepair = rowRepair[schema.QueueTriggerRow]{
	after: triggerRepair.after,
	lock:  triggerRepair.lock,
	table: schema.QueueTriggerTable,
	set:   table.Setting(&schema.QueueTriggerTable.Table, "attempt_limit live_leases rate_count rate_period rate_burst defined configured"),
	fix: func(row *schema.QueueTriggerRow) bool {
		if row.WithoutOverrides().LiveLeases == occurrence.Unlimited {
			return false // under the new default, nothing would show any more that this value was configured
		}
		defined := row.Defined
		*row = jobqueue.WithoutFormerDefault(*row)
		return row.Defined != defined
	},
}

// liftDefaultConcurrency removes the limit that releases up to 0.13 gave to a kind whose code had none. Configured
// values and overrides stay. A claim does the same for the triggers that it meets first.
func liftDefaultConcurrency(ctx context.Context, db driver.Driver, at *position) (isLast bool, err error) {
	last, isLast, err := concurrencyRepair.page(ctx, db, schema.QueueTriggerRow{Queue: at.Key, Trigger: at.Name})
	at.Key = last.Queue
	at.Name = last.Trigger
	return isLast, err
}

var triggerRepair = rowRepair[schema.QueueTriggerRow]{
	after: table.NewQuery(schema.QueueTriggerTable, "", "queue_key trigger_id"),
	lock:  table.NewQuery(schema.QueueTriggerTable, "queue_key trigger_id", "", table.Locked),
	table: schema.QueueTriggerTable,
	set:   table.Setting(&schema.QueueTriggerTable.Table, "paused_by paused_reason paused_at"),
	fix: func(row *schema.QueueTriggerRow) bool {
		isFalse := row.Paused.Operator == "countersign.flow" && jobstep.IsFlow(row.Trigger)
		row.Paused = occurrence.Act{}
		return isFalse
	},
}

// clearFalsePauses resumes the triggers of flows that releases up to 0.8 have stored as paused by no real operator.
func clearFalsePauses(ctx context.Context, db driver.Driver, at *position) (isLast bool, err error) {
	last, isLast, err := triggerRepair.page(ctx, db, schema.QueueTriggerRow{Queue: at.Key, Trigger: at.Name})
	at.Key = last.Queue
	at.Name = last.Trigger
	return isLast, err
}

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

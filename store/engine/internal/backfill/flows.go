package backfill

import (
	"context"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobs/jobprune"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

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

// sweptProperty exists if the retention of a release from 0.5 to 0.13 has done the work of [deleteLeftChildren].
const sweptProperty = "retention of children"

// deleteLeftChildren deletes the pruned children that release 0.4 has left when it pruned their parents.
func deleteLeftChildren(ctx context.Context, db driver.Driver, at *position) (isLast bool, err error) {
	if swept, err := txn.ReadProperty(ctx, db, schema.PropertyByName, sweptProperty); err != nil || swept != "" {
		return true, err
	}
	after := jobprune.SweepPosition{Queue: at.Key, Trigger: at.Name, Phase: at.Phase, At: at.At, Number: at.Number}
	step, err := jobprune.DeleteLeftChildren(ctx, &txn.Handle{DB: db}, after, pageRows)
	next := step.Next
	*at = position{
		Part: at.Part, Key: next.Queue, Name: next.Trigger, Phase: next.Phase, At: next.At, Number: next.Number,
	}
	return step.End, err
}

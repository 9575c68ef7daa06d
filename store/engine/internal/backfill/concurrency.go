package backfill

import (
	"context"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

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

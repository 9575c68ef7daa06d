package jobs

import (
	"context"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// ResetQueue completes the drop of a queue whose ids and occurrences were deleted, in this order.
// Recording locks nothing, so others can record at the same time. Their jobs need the rows of the
// queue and its triggers, which stay. A job that was recorded between the two deletions has lost
// its row, so its id must be deleted, too.
func ResetQueue(ctx context.Context, tx driver.Tx, queue int64) error {
	lanes, ids, jobs := lanesOf.Find(schema.QueueTriggerRow{Queue: queue}), idsOf.Find(schema.IDRow{Queue: queue}), lastOccurrence.Find(schema.OccurrenceRowAt(queue, 0))
	if err := tx.Read(ctx, &lanes.Read, &ids.Read, &jobs.Read); err != nil {
		return err
	}
	blank, orphans, kept := schema.QueueTriggerTable.Put(), schema.IDTable.Delete(), map[uint64]bool{}
	for lane := range lanes.Each {
		blank.Add(schema.QueueTriggerRow{Queue: queue, Trigger: lane.Trigger, Leases: countAgain})
	}
	for job := range jobs.Each {
		kept[job.Number] = true
	}
	for id := range ids.Each {
		if !kept[id.Number] {
			orphans.Add(id)
		}
	}
	return tx.Write(ctx, blank.Write, orphans.Write)
}

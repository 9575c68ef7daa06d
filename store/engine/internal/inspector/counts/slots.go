package counts

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Ready jobs with a limit key are ordered by a hash of it, so the oldest one can be anywhere among them. The count reads them anyway,
// and notes the oldest. If it is cut, a few more reads step from key to key, so that one long line does not hide all that come after it.
// Requeued jobs come before the slots, and count as one of them.

// mostSlotSteps is how many such reads there are. The second half of them step from priority to priority.
const mostSlotSteps = 2 * mostPriorities

var dueTimeAt = table.With(schema.OccurrenceAt, table.Show(dueTimeColumns))

// slotCounts are what a count notes of the jobs in slots.
type slotCounts struct {
	oldestInSlots []waitingJob // only their numbers and their times
	lastSlot      schema.Slot  // of the last ready job that was counted; 0 if it is in none
}

// addReady notes a ready job. They must come in the order of the due index.
func (c *slotCounts) addReady(row *schema.OccurrenceRow) {
	c.lastSlot = 0
	if schema.Slot(row.At) >= schema.LastSlot {
		return
	}
	c.lastSlot = schema.Slot(max(row.At, schema.LastRequeued))
	c.oldestInSlots = append(c.oldestInSlots, waitingJob{number: row.Number, since: dueTime(*row)})
	if len(c.oldestInSlots) == 4*largestSample {
		c.keepOldest(largestSample)
	}
}

func (c *slotCounts) keepOldest(n int) {
	slices.SortFunc(c.oldestInSlots, func(a, b waitingJob) int {
		return cmp.Or(a.since.Compare(b.since), cmp.Compare(a.number, b.number))
	})
	c.oldestInSlots = c.oldestInSlots[:min(len(c.oldestInSlots), n)]
}

// sampleSlots adds jobs in slots to the samples. It reads nothing if no job has a limit key.
func sampleSlots(ctx context.Context, db driver.Reader, samples map[schema.QueueTriggerKey]*sample, limit int) error {
	counted := table.Find(dueTimeAt)
	uncounted := map[*sample]schema.Slot{}
	for _, s := range samples {
		t := s.tally
		t.keepOldest(limit)
		for _, job := range t.oldestInSlots {
			counted.Add(schema.OccurrenceRowAt(t.Queue, job.number))
		}
		t.oldestInSlots = nil // a survey keeps its tallies
		if t.hasMoreReady && t.lastSlot != 0 {
			uncounted[s] = t.lastSlot
		}
	}
	if counted.LookUps.Len() == 0 {
		return nil
	}
	if err := db.Read(ctx, &counted.Read); err != nil {
		return err
	}
	for row := range counted.Each {
		if s := samples[row.QueueTrigger()]; s != nil && row.Phase == schema.Ready { // otherwise it has moved on
			s.add(row)
		}
	}
	return stepThroughSlots(ctx, db, samples, uncounted, limit)
}

// stepThroughSlots adds the first jobs after some slots.
func stepThroughSlots(ctx context.Context, db driver.Reader, samples map[schema.QueueTriggerKey]*sample, after map[*sample]schema.Slot, limit int) error {
	for step := 1; step <= mostSlotSteps && len(after) > 0; step++ {
		read := table.Find(dueTimesAfter)
		read.Limit = limit
		for s, slot := range after {
			if step > mostSlotSteps/2 {
				slot = slot.Last()
			}
			read.Add(s.tally.after(schema.Ready, int64(slot)))
		}
		if err := db.Read(ctx, &read.Read); err != nil {
			return err
		}
		clear(after)
		found := map[*sample]int{}
		for row := range read.Each {
			if !row.IsInSlot() {
				continue
			}
			s := samples[row.QueueTrigger()]
			s.add(row)
			found[s]++
			if found[s] == limit {
				after[s] = schema.Slot(row.At)
			}
		}
	}
	return nil
}

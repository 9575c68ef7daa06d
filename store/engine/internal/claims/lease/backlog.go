package lease

import (
	"context"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/claims/search"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// maxMoved is how many delayed jobs of a trigger a claim moves to the ready ones.
const maxMoved = 2_000

func (t *claimTrigger) hasMoreDelayed() bool {
	_, isTruncated := t.truncated[schema.DelayedSection]
	return isTruncated
}

// moveDelayed moves delayed jobs that are due to the ready ones, which are ordered by priority. That is needed only if they fill a
// window. It skips locked jobs.
func (c *claim) moveDelayed(ctx context.Context, tx driver.Tx) error {
	due := table.Find(jobqueue.DueIndex)
	moved := table.Update(schema.OccurrenceTable, jobqueue.MoveEntry)
	due.Limit = maxMoved
	for _, t := range c.triggers {
		if t.hasMoreDelayed() {
			due.Add(t.In(schema.Delayed))
			t.AddSections(schema.RequeuedSection, schema.ReadySection)
		}
	}
	if err := tx.Read(ctx, &due.Read); err != nil {
		return err
	}
	isLater := func(row schema.OccurrenceRow) bool { return !row.IsDue(c.now) }
	locked := table.Find(jobqueue.LockEntryIfFree, slices.DeleteFunc(due.Rows(), isLater)...)
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return err
	}
	slots := map[*claimTrigger][]schema.Slot{}
	for row := range locked.Each {
		if row.Phase != schema.Delayed || row.At > c.now.UnixMicro() {
			continue
		}
		row.SetReady(c.request.Scope.EventStore, false)
		moved.Add(row)
		t := c.trigger(row.QueueTrigger())
		if row.IsInSlot() {
			slots[t] = append(slots[t], search.SlotOf(row))
		}
		c.mustSearchAgain = c.mustSearchAgain || row.IsInSlot() || len(t.lane.KeyLimits) > 0
	}
	for t, moved := range slots {
		t.addSlotsOf(moved, c.request.Max)
	}
	return tx.Write(ctx, moved.Write)
}

// A backlog that was not blocked when it was recorded is blocked in steps of about these sizes.
const (
	maxBlocked           = 2_000 // in one transaction, so that other writers don't wait long
	maxBlockedBesideWork = 200   // by a claim that has found a job
)

// blockCandidates blocks the ready candidates that wait behind another waiting job, and returns their number. It leaves those that
// have had attempts, because a claim may have to quarantine them.
func blockCandidates(ctx context.Context, tx driver.Tx, t *claimTrigger) (int, error) {
	locked := table.Find(jobqueue.LockEntryIfFree)
	isFollower := map[uint64]bool{}
	isFirst := map[uint64]bool{}
	for _, c := range t.lane.Candidates {
		first, ok := t.firstWaiting[c.OrderKey]
		if !ok || c.Number <= first || c.Attempt > 0 || t.entries[c.Number].Phase != schema.Ready {
			continue
		}
		if !isFirst[first] {
			isFirst[first] = true
			locked.Add(schema.OccurrenceRowAt(t.Queue, first))
		}
		isFollower[c.Number] = true
		locked.Add(schema.OccurrenceRowAt(t.Queue, c.Number))
	}
	if len(isFollower) == 0 {
		return 0, nil
	}
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return 0, err
	}
	// A follower is blocked only if the first job of its key is locked and still waits. The transaction that ends that job then sees
	// the block, and lifts it: see jobqueue/order.go.
	rows := locked.Rows()
	hasFirst := map[string]bool{}
	var firsts []schema.OccurrenceRow
	for _, row := range rows {
		if isFirst[row.Number] && (row.Phase == schema.Ready || row.Phase == schema.Delayed) {
			hasFirst[row.OrderKey] = true
			firsts = append(firsts, row)
		}
	}
	moved := table.Update(schema.OccurrenceTable, jobqueue.MoveEntry)
	for _, row := range rows {
		if isFollower[row.Number] && row.Phase == schema.Ready && hasFirst[row.OrderKey] {
			row.SetReady(t.Scope.EventStore, true)
			moved.Add(row)
		}
	}
	return moved.Rows.Len(), tx.Write(ctx, moved.Write, jobqueue.Touch(firsts))
}

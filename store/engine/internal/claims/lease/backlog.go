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

// Two sorts of backlog can fill a claim's windows and hide better jobs: delayed jobs that have become due, and jobs
// that wait for their order key. A claim that meets one moves it within the due index, so that no later claim reads it
// again.

// maxMoved is how many delayed jobs of a kind a claim moves to the ready ones.
const maxMoved = 2_000

func (k *claimKind) hasMoreDelayed() bool {
	_, isTruncated := k.truncated[schema.DelayedSection]
	return isTruncated
}

// moveDelayed moves delayed jobs that are due to the ready ones, which are ordered by priority. That is needed only if
// they fill a window. It skips locked jobs.
func (c *claim) moveDelayed(ctx context.Context, tx driver.Tx) error {
	due := table.Find(jobqueue.DueIndex)
	moved := table.Update(schema.OccurrenceTable, jobqueue.MoveEntry)
	due.Limit = maxMoved
	for _, k := range c.kinds {
		if k.hasMoreDelayed() {
			due.Add(k.In(schema.Delayed))
			k.AddSections(schema.RequeuedSection, schema.ReadySection)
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
	buckets := map[*claimKind][]schema.Slot{}
	for row := range locked.Each {
		if row.Phase != schema.Delayed || row.At > c.now.UnixMicro() {
			continue
		}
		row.SetReady(c.request.Scope.EventStore, false)
		moved.Add(row)
		k := c.kind(row.QueueTrigger())
		if row.IsInSlot() {
			buckets[k] = append(buckets[k], search.SlotOf(row))
		}
		c.mustSearchAgain = c.mustSearchAgain || row.IsInSlot() || len(k.lane.KeyLimits) > 0
	}
	for k, moved := range buckets {
		k.addBucketsOf(moved, c.request.Max)
	}
	return tx.Write(ctx, moved.Write)
}

// A backlog that was not blocked when it was recorded is blocked in steps of about these sizes.
const (
	maxBlocked           = 2_000 // in one transaction, so that other writers don't wait long
	maxBlockedBesideWork = 200   // by a claim that has found a job
)

// blockCandidates blocks the ready candidates that wait behind another waiting job, and returns their number. It leaves
// those that have had attempts, because a claim may have to quarantine them.
func blockCandidates(ctx context.Context, tx driver.Tx, k *claimKind) (int, error) {
	locked := table.Find(jobqueue.LockEntryIfFree)
	isFollower := map[uint64]bool{}
	isFirst := map[uint64]bool{}
	for _, c := range k.lane.Candidates {
		first, ok := k.firstWaiting[c.OrderKey]
		if !ok || c.Number <= first || c.Attempt > 0 || k.entries[c.Number].Phase != schema.Ready {
			continue
		}
		if !isFirst[first] {
			isFirst[first] = true
			locked.Add(schema.OccurrenceRowAt(k.Queue, first))
		}
		isFollower[c.Number] = true
		locked.Add(schema.OccurrenceRowAt(k.Queue, c.Number))
	}
	if len(isFollower) == 0 {
		return 0, nil
	}
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return 0, err
	}
	// A follower is blocked only if the first job of its key is locked and still waits. The transaction that ends that
	// job then sees the block, and lifts it: see jobqueue/order.go.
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
			row.SetReady(k.Scope.EventStore, true)
			moved.Add(row)
		}
	}
	return moved.Rows.Len(), tx.Write(ctx, moved.Write, jobqueue.Touch(firsts))
}

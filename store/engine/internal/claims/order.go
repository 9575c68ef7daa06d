package claims

import (
	"context"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// blockCandidates blocks the candidates of a claim that wait behind another waiting job, and returns their number. It leaves
// those that have had attempts, because a claim may have to quarantine them.
func blockCandidates(ctx context.Context, tx driver.Tx, l *claimTrigger) (int, error) {
	locked := jobqueue.LockEntryIfFree.Find()
	isFollower := map[uint64]bool{}
	isFirst := map[uint64]bool{}
	for _, c := range l.rule.Candidates {
		first, ok := l.firstWaiting[c.OrderKey]
		if !ok || c.Number <= first || c.Attempt > 0 || l.seen[c.Number].Phase != schema.Ready {
			continue
		}
		if !isFirst[first] {
			isFirst[first] = true
			locked.Add(schema.OccurrenceRowAt(l.Queue, first))
		}
		isFollower[c.Number] = true
		locked.Add(schema.OccurrenceRowAt(l.Queue, c.Number))
	}
	if len(isFollower) == 0 {
		return 0, nil
	}
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return 0, err
	}
	rows := locked.Rows()
	hasFirst := map[string]bool{}
	for _, row := range rows {
		if isFirst[row.Number] && (row.Phase == schema.Ready || row.Phase == schema.Delayed) {
			hasFirst[row.OrderKey] = true
		}
	}
	moved := schema.OccurrenceTable.Update(jobqueue.MoveEntry)
	for _, row := range rows {
		if isFollower[row.Number] && row.Phase == schema.Ready && hasFirst[row.OrderKey] {
			row.SetReady(l.scope.EventStore, true)
			moved.Add(row)
		}
	}
	return moved.Rows.Len(), tx.Write(ctx, moved.Write)
}

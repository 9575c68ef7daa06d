package jobs

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Jobs that wait behind another job of their order key are blocked, so that claims don't read them: see
// [schema.OccurrenceRow.IsBlocked]. Blocking only saves reads. Claims check the order of all other jobs.
//
// Two rules ensure that every blocked job has an earlier unfinished job with its key:
//
//   - A transaction blocks a job only if it has locked or inserted an earlier waiting one. A running job does not count: its
//     handler may complete it in a transaction whose snapshot is older.
//   - A transaction that ends a job locks the next ready one, and unblocks it.
//
// Older releases don't know the second rule. The sweep unblocks what they leave behind.

var (
	lastOfOrder   = firstOfOrder.Reversed()
	lockSuccessor = schema.OccurrenceTable.Query("queue_key trigger_id order_key phase", "number").Locked().Show("queue_key number trigger_id phase at priority order_key")
)

// An orderKey names the jobs of one queue that run one after another.
type orderKey struct{ trigger, key string }

// findBacklogs returns the read for the last two ready jobs of each order key that records have. In a user's transaction it reads
// nothing, because a record must lock nothing for so long.
func (b *queueBatch) findBacklogs() *table.Read[schema.OccurrenceRow] {
	read := lastOfOrder.Find()
	read.Limit = 2
	for _, r := range b.requests {
		queue := b.queues[r.scope]
		if r.isJoined || queue.key == 0 {
			continue
		}
		for _, p := range r.records {
			key := orderKey{p.Trigger, p.OrderKey}
			if _, isAsked := queue.backlogs[key]; isAsked || p.OrderKey == "" {
				continue
			}
			txn.Put(&queue.backlogs, key, nil)
			read.Add(readyWithKey(queue.key, key))
		}
	}
	return read
}

func readyWithKey(queue int64, key orderKey) schema.OccurrenceRow {
	row := schema.QueueTriggerRow{Queue: queue, Trigger: key.trigger}.In(schema.Ready)
	row.OrderKey = key.key
	return row
}

func (queue *openQueue) addToBacklog(row schema.OccurrenceRow) {
	key := orderKey{row.Trigger, row.OrderKey}
	queue.backlogs[key] = append(queue.backlogs[key], row.Number)
}

// blockRecords decides which of the new jobs are inserted as blocked.
func (b *queueBatch) blockRecords(ctx context.Context, tx driver.Tx, now time.Time) error {
	locked := lockPlace.Find()
	firsts := map[occurrenceKey]*openItem{} // the first new job of each key, by the stored one before it
	for _, queue := range b.queues {
		seen := map[orderKey]bool{}
		for _, i := range queue.newWithKeys() {
			key := orderKey{i.Trigger, i.OrderKey}
			isReady := !i.DueAt.After(now)
			// The first ready job is not locked, because a claim would have to pass over it.
			if backlog := queue.backlogs[key]; !seen[key] && isReady && len(backlog) > 1 {
				locked.Add(schema.OccurrenceRowAt(queue.key, backlog[0]))
				firsts[occurrenceKey{queue.key, backlog[0]}] = i
			}
			i.isBlocked = seen[key] && isReady
			seen[key] = true
		}
	}
	if len(firsts) == 0 {
		return nil
	}
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return err
	}
	for row := range locked.Each {
		firsts[occurrenceKey{row.Queue, row.Number}].isBlocked = row.Phase == schema.Ready
	}
	return nil
}

// newWithKeys returns the new waiting jobs that have an order key, in their order.
func (queue *openQueue) newWithKeys() (items []*openItem) {
	for _, i := range queue.items {
		if !i.exists && i.OrderKey != "" && i.State == occurrence.Waiting {
			items = append(items, i)
		}
	}
	slices.SortFunc(items, func(a, b *openItem) int { return cmp.Compare(a.Number, b.Number) })
	return items
}

// unblockSuccessors follows the write of a batch.
func (b *queueBatch) unblockSuccessors(ctx context.Context, tx driver.Tx) error {
	ended := map[string][]schema.OccurrenceRow{} // by event store
	for scope, queue := range b.queues {
		for _, i := range queue.items {
			if i.dirty && i.OrderKey != "" && !i.EndedAt.IsZero() {
				ended[scope.EventStore] = append(ended[scope.EventStore], schema.OccurrenceRow{Queue: queue.key, Item: i.Item})
			}
		}
	}
	for eventStore, rows := range ended {
		if err := unblockSuccessors(ctx, tx, eventStore, rows); err != nil {
			return err
		}
	}
	return nil
}

// unblockSuccessors unblocks the next ready job behind each of those whose end the transaction has written.
func unblockSuccessors(ctx context.Context, tx driver.Tx, eventStore string, ended []schema.OccurrenceRow) error {
	slices.SortFunc(ended, func(a, b schema.OccurrenceRow) int { // the order of locking
		return cmp.Or(cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.Number, b.Number))
	})
	successors := lockSuccessor.Find()
	successors.Limit = 1
	for _, row := range ended {
		if row.OrderKey != "" {
			row.Phase = schema.Ready
			successors.Add(row)
		}
	}
	if successors.LookUps.Len() == 0 {
		return nil
	}
	if err := tx.Read(ctx, &successors.Read); err != nil {
		return err
	}
	_, err := unblock(ctx, tx, eventStore, successors.Rows())
	return err
}

// unblock unblocks those of the locked jobs that are blocked, and returns their number.
func unblock(ctx context.Context, tx driver.Tx, eventStore string, locked []schema.OccurrenceRow) (int, error) {
	moved := schema.OccurrenceTable.Update(movePlace)
	done := map[occurrenceKey]bool{}
	for _, row := range locked {
		key := occurrenceKey{row.Queue, row.Number}
		if row.IsBlocked() && !done[key] {
			done[key] = true
			row.SetReady(eventStore, false)
			moved.Add(row)
		}
	}
	if len(done) == 0 {
		return 0, nil
	}
	tx.Notify(queueNotice(eventStore))
	return len(done), tx.Write(ctx, moved.Write)
}

// blockCandidates blocks the candidates of a claim that wait behind another waiting job, and returns their number. It leaves
// those that have had attempts, because a claim may have to quarantine them.
func blockCandidates(ctx context.Context, tx driver.Tx, l *claimTrigger) (int, error) {
	locked := lockPlace.Find()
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
	moved := schema.OccurrenceTable.Update(movePlace)
	for _, row := range rows {
		if isFollower[row.Number] && row.Phase == schema.Ready && hasFirst[row.OrderKey] {
			row.SetReady(l.scope.EventStore, true)
			moved.Add(row)
		}
	}
	return moved.Len(), tx.Write(ctx, moved.Write)
}

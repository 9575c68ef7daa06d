package jobs

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Jobs with the same order key run one after another. So a batch inserts a new job as blocked if an earlier one has its
// key, and unblocks the successor of a job that ends. The rules are in jobqueue/order.go.

var lastOfOrder = table.With(jobqueue.FirstOfOrder, table.Reversed)

// An orderKey names the jobs of one queue that run one after another.
type orderKey struct{ trigger, key string }

// recordsOrderKey reports whether any record of the request has an order key.
func (r *queueRequest) recordsOrderKey() bool {
	for i := range r.records {
		if r.records[i].OrderKey != "" {
			return true
		}
	}
	return false
}

// hasOrderKeys reports whether any job that the batch has read or created has an order key.
func (b *queueBatch) hasOrderKeys() bool {
	for _, queue := range b.queues {
		for _, i := range queue.items {
			if i.OrderKey != "" {
				return true
			}
		}
	}
	return false
}

// findBacklogs returns the read that finds the last two ready jobs of each recorded order key. It leaves out the
// records of a user's transaction, because those would hold their locks for too long.
func (b *queueBatch) findBacklogs() *table.Read[schema.OccurrenceRow] {
	read := table.Find(lastOfOrder)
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

// readyWithKey returns the look-up for the ready jobs of an order key.
func readyWithKey(queue int64, key orderKey) schema.OccurrenceRow {
	row := schema.QueueTriggerRow{Queue: queue, Trigger: key.trigger}.In(schema.Ready)
	row.OrderKey = key.key
	return row
}

// addToBacklog keeps the number of a ready job that [queueBatch.findBacklogs] has found.
func (queue *openQueue) addToBacklog(row schema.OccurrenceRow) {
	key := orderKey{row.Trigger, row.OrderKey}
	queue.backlogs[key] = append(queue.backlogs[key], row.Number)
}

// blockRecords decides which new jobs are inserted as blocked, because an earlier job has their order key. It locks the
// stored job behind which one is blocked. Call it before the batch writes.
func (b *queueBatch) blockRecords(ctx context.Context, tx driver.Tx, now time.Time) error {
	locked := table.Find(jobqueue.LockEntryIfFree)
	firsts := map[jobqueue.JobKey]*openItem{} // the first new job of each key, by the stored one before it
	for _, queue := range b.queues {
		seen := map[orderKey]bool{}
		for _, i := range queue.newWithKeys() {
			key := orderKey{i.Trigger, i.OrderKey}
			if queue.hasTakenPlace(i) { // the jobs that were read can come after it
				seen[key] = true
				continue
			}
			isReady := !i.DueAt.After(now)
			// The first ready job is not locked, because a claim would have to pass over it.
			if backlog := queue.backlogs[key]; !seen[key] && isReady && len(backlog) > 1 {
				locked.Add(schema.OccurrenceRowAt(queue.key, backlog[0]))
				firsts[jobqueue.JobKey{Queue: queue.key, Number: backlog[0]}] = i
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
		if row.Phase == schema.Ready {
			firsts[jobqueue.KeyOf(row)].isBlocked = true
			b.blockers = append(b.blockers, row)
		}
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

// unblockSuccessors unblocks the next job of each order key whose job the batch has ended. Call it after the batch has
// written.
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
		hasSuccessors, err := jobqueue.PassOnOrderKeys(ctx, tx, eventStore, rows)
		if err != nil {
			return err
		}
		for _, r := range b.requests {
			if hasSuccessors && r.settle != nil && r.scope.EventStore == eventStore {
				r.mustHurry = true
			}
		}
	}
	return nil
}

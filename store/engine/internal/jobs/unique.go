package jobs

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/flows"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A record with a unique key locks the row of that key, and the job that holds it. So no claim takes that job before the
// record's transaction has ended, and its handler sees what else the transaction has written.
//
// A record with UntilEnded is also a duplicate of the key's latest job while that runs or waits for a retry. It does not lock that job,
// which a handler can hold for long. It need not: only an operator makes a job unfinished again, and the key's row keeps other records out.
//
// Jobs are claimed in the order of their numbers, and a replacement that is due at once keeps the place of the job that it replaces.
// It takes the number before that job's, for which [jobqueue.AssignNumber] has left room. If that is used up, it goes to the end.
// Giving it the same number would be exact, but others read a job's number before they lock its row, and would then change the
// wrong job. Older releases could erase the replacement in that way.

var (
	holderAt = table.With(phaseAt, table.Show("queue_key number trigger_id phase idempotency_id epoch recorded_at"))
	numberAt = table.With(phaseAt, table.Show("queue_key number"))
)

// A uniqueKey names a unique key of one job kind, within a queue.
type uniqueKey struct{ trigger, key string }

// An openKey is a batch's copy of a unique key that its records ask for.
type openKey struct {
	holder *openItem // the latest job with it, or nil if that has begun
	exists bool      // in the database
	dirty  bool
	begun  string // the id of the latest job with it, if that has begun and not ended

	replacements uint64 // how many records may take the holder's place
	room         uint64 // how many numbers directly before the holder's are known to be free
	hasPlace     bool   // the holder is new, and has taken the place of a job
}

// readUniqueKeys locks the unique keys of the records, and the jobs that hold them.
func (b *queueBatch) readUniqueKeys(ctx context.Context, tx driver.Tx) error {
	var wanted []schema.UniqueKeyRow
	var scopes map[int64]countersign.Scope
	for _, r := range b.requests {
		queue := b.queues[r.scope]
		for _, p := range r.records {
			key := uniqueKey{p.Trigger, p.UniqueKey}
			if p.UniqueKey == "" {
				continue
			}
			if queue.uniqueKeys[key] == nil {
				txn.Put(&queue.uniqueKeys, key, &openKey{})
				if queue.key != 0 {
					txn.Put(&scopes, queue.key, r.scope)
					wanted = append(wanted, schema.UniqueKeyRow{Queue: queue.key, Trigger: p.Trigger, Key: p.UniqueKey})
				}
			}
			if p.Replace && p.Delay <= 0 && p.NotBefore.IsZero() {
				queue.uniqueKeys[key].replacements++
			}
		}
	}
	if len(wanted) == 0 {
		return nil
	}
	jobqueue.SortUniqueKeys(wanted)
	keys := table.Find(jobqueue.LockUniqueKey, wanted...)
	if err := tx.Read(ctx, &keys.Read); err != nil {
		return err
	}
	// A handler can lock its job for long, so those that have begun are left alone.
	phases := table.Find(holderAt)
	byNumber := map[jobqueue.JobKey]*openKey{}
	for row := range keys.Each {
		key := b.queues[scopes[row.Queue]].uniqueKeys[uniqueKey{row.Trigger, row.Key}]
		if key == nil {
			return txn.UnaskedRow(&keys.Read, row.Key)
		}
		key.exists = true
		byNumber[jobqueue.JobKey{Queue: row.Queue, Number: row.Number}] = key
		phases.Add(schema.OccurrenceRowAt(row.Queue, row.Number))
	}
	taken := findFreeNumbers(byNumber)
	if err := tx.Read(ctx, &phases.Read, &taken.Read); err != nil {
		return err
	}
	countFreeNumbers(byNumber, taken)
	holders := table.Find(jobqueue.LockOccurrence)
	recordedAt := map[jobqueue.JobKey]time.Time{} // it never changes, so the locking read can leave it out
	for row := range phases.Each {
		switch {
		case row.Epoch == 0 && row.Phase < schema.Leased:
			recordedAt[jobqueue.KeyOf(row)] = row.RecordedAt
			holders.Add(row)
		case row.Phase <= schema.Leased:
			byNumber[jobqueue.KeyOf(row)].begun = occurrence.ID(scopes[row.Queue], row.Trigger, row.IdempotencyID)
		}
	}
	if err := tx.Read(ctx, &holders.Read); err != nil {
		return err
	}
	for row := range holders.Each {
		item := row.ToItem(scopes[row.Queue])
		items := b.queues[item.Scope].items
		id := schema.IDOf(item.ID)
		if items[id] == nil { // else another request settles it
			items[id] = &openItem{Item: item, exists: true}
		}
		items[id].RecordedAt = recordedAt[jobqueue.KeyOf(row)]
		byNumber[jobqueue.KeyOf(row)].holder = items[id]
	}
	return nil
}

// findFreeNumbers returns the read for the numbers that replacements of the holders would take.
func findFreeNumbers(byHolder map[jobqueue.JobKey]*openKey) *table.Read[schema.OccurrenceRow] {
	read := table.Find(numberAt)
	for holder, key := range byHolder {
		for n := range key.replacements {
			read.Add(schema.OccurrenceRowAt(holder.Queue, holder.Number-1-n))
		}
	}
	return read
}

// countFreeNumbers sets for each key how many numbers before its holder's are free. taken is the result of
// [findFreeNumbers].
func countFreeNumbers(byHolder map[jobqueue.JobKey]*openKey, taken *table.Read[schema.OccurrenceRow]) {
	isTaken := map[jobqueue.JobKey]bool{}
	for row := range taken.Each {
		isTaken[jobqueue.KeyOf(row)] = true
	}
	for holder, key := range byHolder {
		for key.room < key.replacements && !isTaken[jobqueue.JobKey{Queue: holder.Queue, Number: holder.Number - 1 - key.room}] {
			key.room++
		}
	}
}

// takeUniqueKey gives a new job its unique key, if it has one. If another job keeps the key, it returns the result of a duplicate.
func (queue *openQueue) takeUniqueKey(added *openItem, record occurrence.Record, now time.Time) (duplicate occurrence.Recorded, ok bool) {
	if added.UniqueKey == "" {
		return occurrence.Recorded{}, true
	}
	key := queue.uniqueKeys[uniqueKey{added.Trigger, added.UniqueKey}]
	if id := queue.unfinishedWith(key); record.UntilEnded && id != "" {
		return occurrence.Recorded{ID: id, AlreadyRecorded: true}, false
	}
	if holder := key.holder; holder != nil && holder.HoldsUniqueKey() {
		if !record.Replace {
			return occurrence.Recorded{ID: holder.ID, AlreadyRecorded: true}, false
		}
		added.Item = queuerules.Succeed(added.Item, holder.Item, record.MaxDelay)
		if key.room > 0 && queuerules.CanTakePlace(added.Item, holder.Item) {
			added.Item = queuerules.TakePlace(added.Item, holder.Item)
		}
		holder.Item = queuerules.Replace(holder.Item, added.ID, now)
		holder.dirty = true
		if holder.exists && flows.IsFlow(holder.Item) { // it can have got signals
			queue.replacedFlows = append(queue.replacedFlows, holder.Item)
		}
	}
	key.holder = added
	key.dirty = true
	key.hasPlace = added.Number != 0
	if key.hasPlace {
		key.room--
	} else {
		key.room = jobqueue.ReplacementRoom
	}
	return occurrence.Recorded{}, true
}

// unfinishedWith returns the id of the latest job with a key, or "" if that has ended. A claim can have taken the holder before it was
// locked, and an earlier request of the batch can have settled the job.
func (queue *openQueue) unfinishedWith(key *openKey) string {
	latest := key.holder
	if latest == nil && key.begun != "" {
		latest = queue.items[schema.IDOf(key.begun)]
	}
	switch {
	case latest == nil:
		return key.begun
	case latest.State == occurrence.Waiting, latest.State == occurrence.InProgress:
		return latest.ID
	}
	return ""
}

// hasTakenPlace reports whether a new waiting job has taken the place of one that it replaces.
func (queue *openQueue) hasTakenPlace(i *openItem) bool {
	return i.UniqueKey != "" && queue.uniqueKeys[uniqueKey{i.Trigger, i.UniqueKey}].hasPlace
}

// uniqueKeyWrites returns the writes of the keys that have a new holder.
func (b *queueBatch) uniqueKeyWrites() []driver.Write {
	var added, moved []schema.UniqueKeyRow
	for _, queue := range b.queues {
		for name, key := range queue.uniqueKeys {
			if !key.dirty {
				continue
			}
			row := schema.UniqueKeyRow{Queue: queue.key, Trigger: name.trigger, Key: name.key, Number: key.holder.Number}
			if key.exists {
				moved = append(moved, row)
			} else {
				added = append(added, row)
			}
		}
	}
	if added == nil && moved == nil {
		return nil
	}
	jobqueue.SortUniqueKeys(added)
	jobqueue.SortUniqueKeys(moved)
	return []driver.Write{table.Insert(schema.UniqueKeyTable, added...).Write, table.Put(schema.UniqueKeyTable, moved...).Write}
}

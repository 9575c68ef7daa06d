package jobs

import (
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/store/internal/deferred"
)

// A request that enqueues jobs reads the indexes that it then inserts into. In SERIALIZABLE transactions, unrelated
// requests would abort each other for that. So these reads go by what is committed: see [deferred.PredicateLocker].
//
// A queue's highest number can then lack the transaction's own jobs. The process remembers the numbers that it has
// chosen in such transactions, so that their jobs keep their order.

// enqueueTables are the tables in which unrelated jobs are neighbours.
var enqueueTables = []*driver.Table{&schema.OccurrenceTable.Table, &schema.IDTable.Table, &schema.UniqueKeyTable.Table}

// avoidPredicateLocks prepares tx, a user's transaction, for the reads of the enqueue request r. It sets r.numbers.
func (q *Queues) avoidPredicateLocks(tx driver.Tx, r *queueRequest) {
	locker, ok := tx.(deferred.PredicateLocker)
	if !ok || !locker.CanAvoidPredicateLocks() {
		return
	}
	r.numbers = q.cache
	if r.isFirstUse {
		locker.AvoidPredicateLocks(enqueueTables...)
	}
}

// raiseLastNumber records that a queue has a job with this number, and returns the highest one that c knows of there.
// If c is nil, that is number.
func (c *Cache) raiseLastNumber(queue int64, number uint64) uint64 {
	if c == nil || queue == 0 { // the queue is new, and has no key yet
		return number
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.lastNumbers) >= maxCacheEntries {
		clear(c.lastNumbers)
	}
	number = max(number, c.lastNumbers[queue])
	txn.Put(&c.lastNumbers, queue, number)
	return number
}

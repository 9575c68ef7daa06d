package jobs

import (
	"context"
	"math/rand/v2"
	"time"

	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/store/internal/deferred"
)

// FollowUps are the queues for a caller that does not ask whether its job is new. A driver can then record it without a read.
type FollowUps struct{ *Queues }

// RecordOccurrences implements [occurrence.Queue]. A job can be a duplicate although its result does not say so.
func (f FollowUps) RecordOccurrences(ctx context.Context, req occurrence.RecordOccurrences) ([]occurrence.Recorded, error) {
	req.Scope = queueOf(req.Scope)
	if err := f.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	if f.telemetry != nil { // it counts duplicates
		return f.Queues.RecordOccurrences(ctx, req)
	}
	return f.recordAll(ctx, req, true)
}

// deferRecord records a valid job as if nothing had changed since the last one of its trigger. known are the reads of
// recordSingle. If the job exists with the same content, the driver inserts nothing.
func deferRecord(ctx context.Context, q *Queues, tx driver.Tx, r *queueRequest, known singleReads) (isDeferred bool, err error) {
	p := r.records[0]
	later, ok := tx.(deferred.Tx)
	if !ok || !r.mayDefer || p.Err != nil || p.Revision == 0 || !later.CanDefer() || !q.cache.hasSeen(known.key) {
		return false, nil
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return false, err
	}
	now = eventrules.Microseconds(now)
	added, result := queuerules.DecideRecord(nil, p.Revision, r.scope, p, now)
	id := r.stamp(added, known.key.Queue, q.cache.nextNumber(now)-1, now)
	table.Expect(known.queues, schema.QueueRow{Key: known.key.Queue})
	table.Expect(known.queueTriggers, schema.QueueTriggerRow{Queue: known.key.Queue})
	table.Expect(known.revisions, revisionRow(r.triggers[p.Trigger]))
	table.Expect(known.ids, id)
	later.Defer(deferred.Insert{
		Expected: []*driver.Read{&known.queues.Read, &known.queueTriggers.Read, &known.revisions.Read},
		Unless:   &known.ids.Read,
		Rows:     []driver.Write{table.Insert(schema.OccurrenceTable, schema.NewOccurrenceRow(id.Queue, *added, now)).Write, table.Insert(schema.IDTable, id).Write},
	})
	tx.Notify(jobqueue.Notice(r.scope.EventStore))
	r.results = []occurrence.Recorded{result}
	r.HasWrites = true
	return true, nil
}

// revisionRow returns the columns by which [jobqueue.CompiledTrigger.Matches] knows its revision.
func revisionRow(t jobqueue.CompiledTrigger) (row schema.TriggerRow) {
	row.Revision = t.Revision
	row.Schema = []byte(t.ProvisionalText)
	return row
}

// hasSeen reports whether the last record of a trigger in a queue found their rows.
func (c *Cache) hasSeen(key schema.QueueTriggerKey) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.seen[key]
}

func (c *Cache) noteSeen(key schema.QueueTriggerKey, exists bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.seen) >= maxTriggers {
		clear(c.seen)
	}
	txn.Put(&c.seen, key, exists)
}

// nextNumber returns a number for a job whose queue was not read. It is above those that the process has chosen or noted. The random
// part keeps processes apart that record in the same microsecond.
func (c *Cache) nextNumber(now time.Time) uint64 {
	return c.noteNumber(schema.NumberAt(now) + rand.Uint64N(512))
}

func (c *Cache) noteNumber(number uint64) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastNumber = max(c.lastNumber+1, number)
	return c.lastNumber
}

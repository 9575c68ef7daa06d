package jobs

import (
	"context"
	"errors"

	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/trigger"
)

// A handler's follow-up job is the most common record, and shares its transaction with no other request. It needs none of the
// bookkeeping of a [queueBatch], and reads only the columns that decide it.

var (
	queueExists        = table.NewQuery(schema.QueueTable, "queue_key", "", table.Show("queue_key"))
	queueTriggerExists = table.With(jobqueue.QueueTriggerByID, table.Show("queue_key"))
	lastNumber         = table.With(jobqueue.LastOccurrence, table.Show("number"))
	contentByID        = table.With(jobqueue.NumberByID, table.Show("payload_sum kind"))
	onlyNewestRevision = table.With(jobqueue.NewestTrigger, table.Show("revision"))
	onlyNewestSchema   = table.With(jobqueue.NewestTrigger, table.Show("revision schema"))
)

// errNeedsBatch says that a record must create its queue, or its trigger in the queue.
var errNeedsBatch = errors.New("engine: the record needs a batch")

// executeRecords is [Queues.execute] for a request that records.
func (q *Queues) executeRecords(ctx context.Context, r *queueRequest) error {
	isSingle := q.uncommitted != nil && len(r.records) == 1 && r.records[0].OrderKey == "" && r.records[0].UniqueKey == ""
	if !isSingle {
		return q.execute(ctx, r)
	}
	queue, isKnown := txn.RecallKey(q.rows, schema.QueueByScope, schema.QueueRow{Scope: r.scope})
	if !isKnown {
		return q.execute(ctx, r)
	}
	err := q.change(ctx, r.op, func(ctx context.Context, tx driver.Tx) error { return q.recordSingle(ctx, tx, queue, r) })
	switch {
	case err != nil:
		return err
	case errors.Is(r.Err, errNeedsBatch):
		return q.execute(ctx, r)
	case r.HasWrites:
		q.changed(jobqueue.Notice(r.scope.EventStore))
	}
	return r.Err
}

// singleReads are what a single record depends on, except for its number.
type singleReads struct {
	key           schema.QueueTriggerKey
	queues        *table.Read[schema.QueueRow]
	queueTriggers *table.Read[schema.QueueTriggerRow]
	ids           *table.Read[schema.IDRow]
	revisions     *table.Read[schema.TriggerRow]
}

func findSingle(queue int64, r *queueRequest) singleReads {
	p := r.records[0]
	revisionQuery := onlyNewestRevision
	if r.triggers[p.Trigger].IsProvisional() {
		revisionQuery = onlyNewestSchema
	}
	revisions := table.Find(revisionQuery, schema.TriggerRow{EventStore: r.scope.EventStore, Definition: trigger.Definition{Trigger: trigger.Trigger{ID: p.Trigger}}})
	revisions.Limit = 1
	return singleReads{
		key:           schema.QueueTriggerKey{Queue: queue, Trigger: p.Trigger},
		queues:        table.Find(queueExists, schema.QueueRow{Key: queue}),
		queueTriggers: table.Find(queueTriggerExists, schema.QueueTriggerRow{Queue: queue, Trigger: p.Trigger}),
		ids:           table.Find(contentByID, schema.IDRow{Queue: queue, ID: schema.IDOf(p.ID)}),
		revisions:     revisions,
	}
}

// recordSingle decides and writes the only record of a request. queue is the key that its queue had when it was seen last. As in
// a batch, the request gets the verdict, and an error is the database's.
func (q *Queues) recordSingle(ctx context.Context, tx driver.Tx, queue int64, r *queueRequest) error {
	r.Err = nil
	r.HasWrites = false
	p := r.records[0]
	checkedWith := r.triggers[p.Trigger]
	reads := findSingle(queue, r)
	if isDeferred, err := deferRecord(ctx, q, tx, r, reads); isDeferred || err != nil {
		return err
	}
	last := table.Find(lastNumber, schema.OccurrenceRow{Queue: queue})
	last.Limit = 1
	if err := tx.Read(ctx, &reads.queues.Read, &reads.queueTriggers.Read, &last.Read, &reads.ids.Read, &reads.revisions.Read); err != nil {
		return err
	}
	hasRows := reads.queues.Found.Len() > 0 && reads.queueTriggers.Found.Len() > 0
	q.cache.noteSeen(reads.key, hasRows)
	var stored trigger.Definition
	for row := range reads.revisions.Each {
		stored = row.Definition
	}
	if !checkedWith.Matches(stored) {
		r.Err = jobqueue.ErrTriggerChanged
		return nil
	}
	isRegistered := stored.Revision != 0
	if isRegistered && !hasRows {
		r.Err = errNeedsBatch
		return nil
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	now = eventrules.Microseconds(now)
	var existing *queuerules.Item
	for row := range reads.ids.Each {
		existing = recordedItem(row)
	}
	added, result := queuerules.DecideRecord(existing, p.Revision, r.scope, p, now)
	r.results = []occurrence.Recorded{result}
	if added == nil {
		return nil
	}
	var previous uint64
	for row := range last.Each {
		previous = row.Number
	}
	idRow := r.stamp(added, queue, previous, now)
	q.cache.noteNumber(added.Number)
	r.HasWrites = true
	tx.Notify(jobqueue.Notice(r.scope.EventStore))
	return tx.Write(ctx, table.Insert(schema.OccurrenceTable, schema.NewOccurrenceRow(queue, *added, now)).Write, table.Insert(schema.IDTable, idRow).Write)
}

package jobs

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/seal"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Queues implements [trigger.Store], [occurrence.Queue] and [occurrence.Operations]. A nil *Queues
// behaves like a closed store.
type Queues struct {
	db          driver.Driver
	batcher     *txn.Batcher[*queueRequest]
	settlement  *countersign.Settlement // of a transaction, or nil
	changed     func(notice string)     // called after a change
	telemetry   countersign.Telemetry   // or nil
	port        port.Port
	sealer      *seal.Sealer
	shared      *txn.Shared
	cache       *Cache
	partition   txn.Partitioner
	host        jobhost.Host  // the jobs that workers run on this handle
	schedules   *ownSchedules // of the store handle, also in its transactions
	definitions definitionSweep

	rows        *txn.RowCache
	uncommitted *Cache // the triggers that a user's transaction has read; nil outside of one
}

// New returns the job queues of a handle.
func New(h *txn.Handle, cache *Cache, sealer *seal.Sealer) *Queues {
	q := &Queues{
		db:         h.DB,
		batcher:    txn.NewBatcher(h, executeQueues(h.Rows, h.Partition)),
		settlement: h.Settlement,
		changed:    h.Changed,
		telemetry:  h.Telemetry,
		port:       h.Port,
		sealer:     sealer,
		shared:     h.Shared,
		cache:      cache,
		rows:       h.Rows,
		partition:  h.Partition,
		schedules:  &ownSchedules{},
	}
	if h.Joined {
		q.uncommitted = &Cache{}
	}
	return q
}

// Join returns the job queues of a transaction. parent is those of its store, or nil if that is closed.
func Join(h *txn.Handle, cache *Cache, sealer *seal.Sealer, parent *Queues) *Queues {
	q := New(h, cache, sealer)
	if parent != nil {
		q.schedules = parent.schedules
	}
	return q
}

func (q *Queues) check(ctx context.Context, err error) error {
	return txn.CheckCall(ctx, q == nil, err)
}

// change runs body in a transaction of its own.
func (q *Queues) change(ctx context.Context, op string, body func(ctx context.Context, tx driver.Tx) error) error {
	return txn.Run(ctx, q.db, body, func(err error) error { return &occurrence.UnknownOutcomeError{Op: op, Err: err} })
}

// queueNotice wakes those who wait for work in an event store.
func queueNotice(eventStore string) string { return "queue\x1f" + eventStore }

// keyOf returns the key of the queue that was read. If it does not exist, created is its new row.
func (q *Queues) keyOf(queue *table.Read[schema.QueueRow], scope countersign.Scope, now time.Time) (key int64, created *table.Write[schema.QueueRow]) {
	created = schema.QueueTable.Insert()
	if known := queue.Rows(); len(known) > 0 {
		return known[0].Key, created
	}
	key = q.partition.NewKey(now, scope.EventStore, scope.Namespace)
	created.Add(schema.QueueRow{Key: key, Scope: scope})
	return key, created
}

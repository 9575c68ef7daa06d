package jobs

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/claims"
	"github.com/countersign/countersign/store/engine/internal/flows"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/jobs/workers"
	"github.com/countersign/countersign/store/engine/internal/schedules"
	"github.com/countersign/countersign/store/engine/internal/seal"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Queues implements [trigger.Store], [occurrence.Queue] and [occurrence.Operations]. A nil *Queues
// behaves like a closed store.
type Queues struct {
	handle     *txn.Handle
	db         driver.Driver
	batcher    txn.Executor
	settlement *countersign.Settlement // of a transaction, or nil
	changed    func(notice string)     // called after a change
	telemetry  countersign.Telemetry   // or nil
	sealer     *seal.Sealer
	shared     *txn.Shared
	cache      *Cache
	keyMaker   txn.KeyMaker
	claimer    claims.Claimer
	workersOf  *claims.Claimer // that of the store, which knows its workers; nil if that is closed
	leases     txLeases
	scheduler  schedules.Scheduler
	workers    registry.Workers // nil in a user's transaction
	unread     flows.Reporter
	ownCancels flows.OwnCancels

	rows        *txn.RowCache
	uncommitted *Cache // the triggers that a user's transaction has read; nil outside of one
}

// New returns the job queues of a handle.
func New(h *txn.Handle, cache *Cache, sealer *seal.Sealer) *Queues {
	q := &Queues{
		db:         h.DB,
		batcher:    txn.NewBatcher(h, withFlows(h.Rows, executeQueues(h.Rows, h.KeyMaker()))),
		handle:     h,
		settlement: h.Settlement,
		changed:    h.Changed,
		telemetry:  h.Telemetry,
		sealer:     sealer,
		shared:     h.Shared,
		cache:      cache,
		rows:       h.Rows,
		keyMaker:   h.KeyMaker(),
	}
	q.claimer = claims.New(h, &cache.claims, &cache.views, q.ReleaseOccurrence)
	q.scheduler = schedules.New(h, &cache.schedules, &cache.views, tickRecorder{q})
	if h.Joined {
		q.uncommitted = &Cache{}
	} else {
		q.workersOf = &q.claimer
		q.workers = workers.New(h, &q.claimer)
	}
	return q
}

// Join returns the job queues of a transaction. parent is those of its store, or nil if that is closed.
func Join(h *txn.Handle, cache *Cache, sealer *seal.Sealer, parent *Queues) *Queues {
	q := New(h, cache, sealer)
	if parent != nil {
		q.scheduler.Join(&parent.scheduler)
		q.workersOf = parent.workersOf
	}
	return q
}

func (q *Queues) check(ctx context.Context, err error) error {
	return txn.CheckCall(ctx, q == nil, err)
}

// change runs body in a transaction of its own.
func (q *Queues) change(ctx context.Context, op string, body func(ctx context.Context, tx driver.Tx) error) error {
	if op == "configure" {
		defer q.workersOf.OpenKinds().Forget()
	}
	return jobqueue.Change(ctx, q.db, op, body)
}

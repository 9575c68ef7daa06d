package txn

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/turns"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/group"
)

// A Batcher carries out requests of one kind. Those that wait while others are written
// share a transaction.
type Batcher[R Request] struct {
	db     driver.Driver
	busy   time.Duration
	queue  *group.Queue[R]                // nil in a transaction that is open already: each request is alone
	urgent atomic.Pointer[group.Queue[R]] // see queueFor
	turns  turns.Turns                    // of requests that wait for another process

	partitions *partitionQueues[R] // replace both queues if the database has partitions

	remote     bool // the database is a server
	optimistic bool
	rows       *RowCache

	execute ExecuteFunc[R]
}

// An ExecuteFunc reads what the requests depend on, decides them one after another, and writes their plans. Each request keeps its
// own verdict; an error is the database's. It can be called again for the same requests.
type ExecuteFunc[R Request] func(ctx context.Context, tx driver.Tx, batch []R) error

// NewBatcher returns a batcher whose requests always read before they write.
func NewBatcher[R Request](h *Handle, execute ExecuteFunc[R]) *Batcher[R] {
	b := &Batcher[R]{db: h.DB, rows: h.Rows, execute: execute}
	if h.Joined {
		return b
	}
	b.busy = h.BusyTimeout
	b.remote = h.Remote
	b.queue = group.NewQueue[R]()
	b.queue.Remote = h.Remote
	h.queues = append(h.queues, b.queue)
	if h.Partition != nil {
		b.partitions = &partitionQueues[R]{}
		h.queues = append(h.queues, b.partitions)
	}
	return b
}

// NewOptimisticBatcher returns a batcher that first tries to write without reading, if the driver is a [driver.Guesser].
func NewOptimisticBatcher[R Request](h *Handle, execute ExecuteFunc[R]) *Batcher[R] {
	b := NewBatcher(h, execute)
	b.optimistic = true
	return b
}

// IsRemote reports whether transactions go to a server, which can run several at the same time.
func (b *Batcher[R]) IsRemote() bool { return b.remote }

// errRunAlone is the verdict of a request that must wait for another process. Its caller does that,
// so that nobody else waits.
var errRunAlone = errors.New("engine: the request must be carried out alone")

// Execute runs a request in the next batch, and returns its verdict after the commit. If ctx ends first, a batch may still use the
// request, so the caller must not read it after an error.
func (b *Batcher[R]) Execute(ctx context.Context, r R) error {
	if err := b.db.Writable(ctx); err != nil {
		return err
	}
	if b.queue != nil {
		if err := b.executeInGroup(ctx, r); !errors.Is(err, errRunAlone) {
			return err
		}
		// One caller waits for the other process, and those who need the same wait for that caller.
		// So they take no connections from others.
		unlock, err := b.turns.Lock(ctx, r.LockName(), b.busy)
		switch {
		case err != nil && ctx.Err() != nil:
			return &store.NotTakenError{Err: err}
		case err != nil:
			return &store.BusyError{Waited: b.busy}
		}
		defer unlock()
	}
	return b.ExecuteAlone(ctx, r)
}

// executeInGroup queues a request, and returns its verdict.
func (b *Batcher[R]) executeInGroup(ctx context.Context, r R) error {
	if b.partitions == nil {
		return b.do(ctx, b.queueFor(ctx), r)
	}
	queue, leave := b.partitions.enter(queueName{r.Partition(), runner.IsUrgent(ctx)})
	defer leave()
	return b.do(ctx, queue, r)
}

func (b *Batcher[R]) do(ctx context.Context, queue *group.Queue[R], r R) error {
	return queue.Do(ctx, r, b.busy, func(ctx context.Context, r R) { b.flush(ctx, queue, r) })
}

// queueFor returns the queue of a request. Urgent ones have their own, because the leader of the
// others can wait long for a connection.
func (b *Batcher[R]) queueFor(ctx context.Context) *group.Queue[R] {
	if !runner.IsUrgent(ctx) {
		return b.queue
	}
	if b.urgent.Load() == nil {
		queue := group.NewQueue[R]()
		queue.Remote = b.remote
		b.urgent.CompareAndSwap(nil, queue)
	}
	return b.urgent.Load()
}

// ExecuteAlone carries a request out in a transaction of its own.
func (b *Batcher[R]) ExecuteAlone(ctx context.Context, r R) error {
	b.settle([]R{r}, b.transact(ctx, false, func() []R { return []R{r} }))
	return r.Verdict()
}

// flush is [group.Queue.Do]'s: it begins a transaction, and then takes the requests that
// wait by then. r is the caller's own.
func (b *Batcher[R]) flush(ctx context.Context, queue *group.Queue[R], r R) {
	var batch []R
	var started time.Time
	if b.remote {
		ctx = context.WithoutCancel(ctx) // the caller is let go, and the others stay
	}
	err := b.transact(ctx, true, func() []R {
		if batch == nil {
			started = time.Now()
			batch = queue.Take()
		}
		return batch
	})
	if batch == nil {
		queue.Reject(r, err)
		return
	}
	b.finish(context.WithoutCancel(ctx), batch, started, err)
	queue.Settle(batch, time.Since(started))
}

// finish gives requests their verdicts after a transaction. If it has failed, one of them may be to
// blame. Halves of the batch find it. If it has met a lock of another process, those who need
// the same owner or sequence stay together, so that the others learn soon that they need not wait.
func (b *Batcher[R]) finish(ctx context.Context, batch []R, started time.Time, err error) {
	_, unknown := errors.AsType[*driver.UnknownOutcomeError](err)
	_, unavailable := errors.AsType[*store.UnavailableError](err)
	_, busy := errors.AsType[*store.BusyError](err)
	switch {
	case err == nil, unknown, unavailable && b.remote, errors.Is(err, store.ErrClosed):
		b.settle(batch, err)
	case busy && !slices.ContainsFunc(batch, func(r R) bool { return r.LockName() != batch[0].LockName() }):
		b.settle(batch, errRunAlone)
	case busy && time.Since(started) > b.busy/2: // many rows are locked, and the next group waits
		b.settle(batch, errRunAlone)
	case len(batch) > 1:
		cut := len(batch) / 2
		if busy {
			batch = slices.SortedStableFunc(slices.Values(batch), func(x, y R) int { return strings.Compare(x.LockName(), y.LockName()) })
			for cut > 0 && batch[cut-1].LockName() == batch[cut].LockName() {
				cut--
			}
			for cut == 0 || batch[cut-1].LockName() == batch[cut].LockName() {
				cut++
			}
		}
		for _, half := range [][]R{batch[:cut], batch[cut:]} {
			b.finish(ctx, half, started, b.transact(ctx, true, func() []R { return half }))
		}
	default:
		b.settle(batch, err)
	}
}

// transact carries out the requests that take returns, once the transaction has begun. If
// others wait for it, it does not wait for locks itself.
func (b *Batcher[R]) transact(ctx context.Context, brief bool, take func() []R) error {
	var cached []CachedRow
	err := b.db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		batch := take()
		if len(batch) == 0 {
			return nil // its caller has gone
		}
		if !b.remote {
			return b.execute(ctx, tx, batch)
		}
		if server, ok := tx.(driver.Guesser); ok && b.optimistic {
			guessed, done, err := b.tryOptimistic(ctx, server, batch)
			cached = guessed
			if done || err != nil {
				return err
			}
		}
		tracked := &trackingTx{Tx: tx, brief: brief}
		err := b.execute(ctx, tracked, batch)
		cached = tracked.cached
		return err
	})
	if err == nil {
		b.rows.Keep(cached...)
	}
	return err
}

// tryOptimistic carries the requests out in one round trip, without reading. It returns the cached rows
// as they are then. If it is not done, nothing was written, and the requests must read.
func (b *Batcher[R]) tryOptimistic(ctx context.Context, tx driver.Guesser, batch []R) (_ []CachedRow, done bool, err error) {
	optimistic := &optimisticTx{Tx: tx, known: b.rows}
	tracked := &trackingTx{Tx: optimistic}
	if b.execute(ctx, tracked, batch) != nil || !optimistic.checked() {
		return nil, false, nil
	}
	for _, r := range batch {
		if !r.Writes() {
			return nil, false, nil
		}
	}
	done, err = tx.Guess(ctx, optimistic.same, optimistic.writes...)
	if done {
		return tracked.cached, true, err
	}
	b.rows.failed(optimistic.cached)
	return nil, false, err
}

// settle gives requests their verdicts after a transaction.
func (b *Batcher[R]) settle(batch []R, err error) {
	if err == nil {
		return
	}
	unknown, ok := errors.AsType[*driver.UnknownOutcomeError](err)
	for _, r := range batch {
		switch {
		case !ok:
			r.Fail(err)
		case r.Writes(), errors.Is(err, port.ErrUnconfirmed): // a duplicate is as uncertain as its first commit
			r.Fail(r.UnknownOutcome(unknown.Err))
		default: // it writes nothing, but may rest on what a neighbour writes
			r.Fail(&store.UnavailableError{Reason: "the transaction that it was decided in may not have been committed", Err: unknown.Err})
		}
	}
}

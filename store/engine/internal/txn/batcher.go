package txn

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/turns"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/group"
)

// A Batcher does group commit for one type of request, such as changes of jobs. Requests that arrive during a
// transaction share the next one, and so its round trips and its sync to disk. Each request still gets its own result,
// or "verdict": success, a refusal or an error.
//
// # Steps
//
//  1. A caller puts its request into a [group.Queue]. It waits until it has a verdict or becomes the leader, the caller
//     that runs the next transaction for all.
//  2. The leader asks the driver for a transaction. If it gets none, only its own request fails, and the next caller
//     leads.
//  3. The leader takes the requests that wait by now: the batch. It takes them this late so that the wait for a
//     connection or for the write lock fills the batch, and so that callers can withdraw during that wait.
//  4. The [ExecuteFunc] reads and locks what the batch depends on, decides each request in order, and writes. On a
//     server, an optimistic batcher first tries this on cached rows, without reading: see [optimisticTx].
//  5. The transaction commits. The leader wakes the callers, and one of those that have arrived meanwhile leads next.
//
// # Failures
//
// A refusal is a verdict, and does not affect the transaction. If the transaction itself fails, the error decides what
// follows:
//
//   - The outcome is unknown, the server is unavailable, or the store is closed. No request is to blame, so all fail.
//   - Another transaction holds a lock. On a server a batch waits only a moment for it, because the whole queue waits
//     too. The leader splits the batch until the blocked requests are by themselves, or half of the busy timeout has
//     passed, and hands them back. Each of their callers then waits for the lock in a transaction of its own.
//   - Any other error may be the fault of one request. The leader runs each half of the batch in a new transaction, and
//     so on, until that request fails alone.
//
// # Invariants
//
//   - A caller gets its verdict only after the transaction has ended. That includes refusals and duplicates, which may
//     depend on the write of another request in the batch.
//   - A request is run again only if its last transaction is known to have written nothing.
//   - A request that is withdrawn before step 3 leaves no trace. After that it can't be withdrawn, so a caller that
//     gives up gets an unknown outcome. So do the other callers in the batch if the leader panics.
//   - A queue has one batch at a time. Batches of different queues or processes are kept apart only by the database's
//     locks.
//
// # Rejected designs
//
// A queue for each lock would keep blocked requests apart without any splitting. But requests that lock different rows
// would never share a transaction, so a load that is spread over many rows would gain nothing.
//
// Repeating each request of a failed batch by itself is simpler than halving. But one bad request among n would cost n
// transactions while the queue waits, instead of about 2·log₂(n).
//
// Waiting a fixed time for a batch to fill would delay a lone caller. Not waiting at all halves the batches of busy
// callers. So the leader waits only for as many callers as there were before, and only briefly: see awaitCallers in
// package group. A caller that knows how many requests it sends at once can say so with a [runner.Burst].
type Batcher[R Request] struct {
	db      driver.Driver
	execute ExecuteFunc[R]

	// rows caches the rows that batches have read and written on a database server, to save later reads. Rows are added
	// only after the commit.
	rows *RowCache
	// busyTimeout is the longest time that a request waits for its batch to start. If a row lock then blocks the
	// request, the same limit applies to waiting behind other requests for that row. The driver has its own timeouts.
	busyTimeout time.Duration
	// isRemote says that transactions go to a database server. It is false if the batcher works inside a caller's open
	// transaction, whatever the database.
	isRemote bool
	// isOptimistic makes a batch first try to write without reading, by using cached rows. The write succeeds only if
	// the cached rows are still current. It has an effect only on a database server: see isRemote.
	isOptimistic bool

	// queue holds the requests that wait for the next batch. It is nil if db is a caller's open transaction. In that
	// case requests are not batched, and the fields below are unused.
	queue *group.Queue[R]
	// urgent is a second queue for requests such as lease renewals, because a batch of the ordinary queue can wait long
	// for a connection. It is nil until the first such request comes, and is never replaced.
	urgent atomic.Pointer[group.Queue[R]]
	// partitions has separate request queues for each partition of a sharded database, which replace queue and urgent.
	// It is nil for other databases.
	partitions *partitionQueues[R]
	// blocked makes the requests that wait for the same row lock run one at a time, so that they use only one
	// connection. It has an in-process lock for each [Request.LockName]. A request holds that lock while it is retried
	// outside its batch.
	blocked turns.Turns
}

// An Executor runs requests with group commit. It is the non-generic interface of a [Batcher], and accepts only
// requests of that batcher's type.
//
// It exists to save compile time. If a struct had a field of the generic type, every package that can reach the struct
// would compile the Batcher again: see package table.
type Executor interface {
	Execute(ctx context.Context, r Request) error
	ExecuteAlone(ctx context.Context, r Request) error
	IsRemote() bool
}

// A Request is one write that can share a transaction with others.
type Request interface {
	group.Member

	// Writes reports whether the request changed any row the last time that it was executed.
	Writes() bool
	// LockName names the row that the request locks, such as a job's. Requests with the same name wait for the same
	// database lock.
	LockName() string
	// Partition names the partition of a sharded database that holds the request's rows. Requests with the same name
	// can share a batch: see [Partitioner].
	Partition() string
}

// An Outcome is the result of running one request in a batch: whether the request writes, and its refusal or error.
// Requests embed it to implement a part of [Request].
type Outcome struct {
	HasWrites bool
	Err       error
}

// Writes reports whether the request changed any row the last time that it was executed.
func (o *Outcome) Writes() bool { return o.HasWrites }

// Verdict returns the request's refusal or error, or nil if it has succeeded. It implements [group.Member].
func (o *Outcome) Verdict() error { return o.Err }

// Fail replaces the request's result with the error err.
func (o *Outcome) Fail(err error) { o.Err = err }

// An ExecuteFunc carries out a batch of requests in one transaction: it reads what they depend on, decides them in
// order, and writes their changes. Each request stores its own result, and only a database error is returned. The
// function can be called again for the same requests, so it must set every result anew.
type ExecuteFunc[R Request] func(ctx context.Context, tx driver.Tx, batch []R) error

// NewBatcher returns a [Batcher], which runs concurrent requests together in one transaction by calling execute. Unlike
// with [NewOptimisticBatcher], each transaction reads its rows before it writes.
func NewBatcher[R Request](h *Handle, execute ExecuteFunc[R]) *Batcher[R] {
	b := &Batcher[R]{db: h.DB, rows: h.Rows, execute: execute}
	if h.Joined {
		return b
	}
	b.busyTimeout = h.BusyTimeout
	b.isRemote = h.Remote
	b.queue = group.NewQueue[R]()
	b.queue.Remote = h.Remote
	h.queues = append(h.queues, b.queue)
	if h.Partition != nil {
		b.partitions = &partitionQueues[R]{}
		h.queues = append(h.queues, b.partitions)
	}
	return b
}

// NewOptimisticBatcher returns a [Batcher] that saves a round trip by using cached rows instead of reading them. The
// write succeeds only if these rows are unchanged; otherwise the batch runs again with a read. The driver must support
// conditional writes: see [driver.Guesser].
func NewOptimisticBatcher[R Request](h *Handle, execute ExecuteFunc[R]) *Batcher[R] {
	b := NewBatcher(h, execute)
	b.isOptimistic = true
	return b
}

// IsRemote reports whether transactions go to a database server, which can run several at the same time.
func (b *Batcher[R]) IsRemote() bool { return b.isRemote }

// errRunAlone tells a caller to run its request in a transaction of its own, because another transaction holds a lock
// that the request needs. [Batcher.Execute] handles this error, and never returns it.
var errRunAlone = errors.New("engine: the request must be carried out alone")

// Execute runs a request in the next shared transaction, and waits for the commit. It returns the request's own error,
// or nil.
//
// After an error, the caller must not read the request. If ctx has ended early, the transaction may still be using it.
func (b *Batcher[R]) Execute(ctx context.Context, request Request) error {
	r := request.(R)
	if err := b.db.Writable(ctx); err != nil {
		return err
	}
	if b.queue == nil {
		return b.ExecuteAlone(ctx, r)
	}
	if err := b.executeInBatch(ctx, r); !errors.Is(err, errRunAlone) {
		return err
	}
	return b.executeBlocked(ctx, r)
}

// ExecuteAlone runs a request in a transaction of its own, which waits for locks.
func (b *Batcher[R]) ExecuteAlone(ctx context.Context, request Request) error {
	r := request.(R)
	err := b.transact(ctx, waitFully, func() []R { return []R{r} })
	failAll([]R{r}, err)
	return r.Verdict()
}

// executeBlocked runs a request alone after its batch could not get a lock. It first waits for the earlier requests
// that are blocked on the same lock.
func (b *Batcher[R]) executeBlocked(ctx context.Context, r R) error {
	unlock, err := b.blocked.Lock(ctx, r.LockName(), b.busyTimeout)
	switch {
	case err != nil && ctx.Err() != nil:
		return &store.NotTakenError{Err: err}
	case err != nil:
		return &store.BusyError{Waited: b.busyTimeout}
	}
	defer unlock()
	return b.ExecuteAlone(ctx, r)
}

// executeInBatch queues a request for the next shared transaction, waits for it, and returns the request's own error.
func (b *Batcher[R]) executeInBatch(ctx context.Context, r R) error {
	if b.partitions == nil {
		return b.executeInQueue(ctx, b.queueFor(ctx), r)
	}
	queue, leave := b.partitions.enter(queueName{r.Partition(), runner.IsUrgent(ctx)})
	defer leave()
	return b.executeInQueue(ctx, queue, r)
}

// executeInQueue adds r to queue, waits until a shared transaction has run r, and returns r's own error. One of the
// waiting goroutines, possibly this one, runs that transaction for all.
func (b *Batcher[R]) executeInQueue(ctx context.Context, queue *group.Queue[R], r R) error {
	return queue.Do(ctx, r, b.busyTimeout, func(ctx context.Context, r R) { b.flush(ctx, queue, r) })
}

// queueFor returns the in-memory queue in which a request waits for its transaction. Urgent requests, such as lease
// renewals, are marked in ctx and have a separate queue. Sharded databases don't use queueFor.
func (b *Batcher[R]) queueFor(ctx context.Context) *group.Queue[R] {
	if !runner.IsUrgent(ctx) {
		return b.queue
	}
	if b.urgent.Load() == nil {
		queue := group.NewQueue[R]()
		queue.Remote = b.isRemote
		b.urgent.CompareAndSwap(nil, queue)
	}
	return b.urgent.Load()
}

// flush runs the requests that wait in queue in one transaction, and then wakes their callers. own is the calling
// goroutine's request. If no transaction can begin, only own fails, and the other requests keep waiting.
func (b *Batcher[R]) flush(ctx context.Context, queue *group.Queue[R], own R) {
	var batch []R
	var takenAt time.Time
	if b.isRemote {
		ctx = context.WithoutCancel(ctx) // one caller's cancellation must not abort the other callers' requests
	}
	err := b.transact(ctx, waitBriefly, func() []R {
		if batch == nil { // if the driver retries the transaction, run the same requests again
			takenAt = time.Now()
			batch = queue.Take()
		}
		return batch
	})
	if batch == nil {
		queue.Reject(own, err)
		return
	}
	b.finish(context.WithoutCancel(ctx), batch, takenAt, err)
	queue.Complete(batch, time.Since(takenAt))
}

// finish sets the final result of each request after the batch's transaction has ended with err. If only some requests
// may be to blame for a failure, it splits the batch and runs the parts again.
func (b *Batcher[R]) finish(ctx context.Context, batch []R, takenAt time.Time, err error) {
	if err == nil {
		return
	}
	_, isUnknown := errors.AsType[*driver.UnknownOutcomeError](err)
	_, isUnavailable := errors.AsType[*store.UnavailableError](err)
	_, isBlocked := errors.AsType[*store.BusyError](err)
	isServerAway := isUnavailable && b.isRemote
	switch {
	case isUnknown, isServerAway, errors.Is(err, store.ErrClosed):
		failAll(batch, err)
	case isBlocked && needOneLock(batch):
		failAll(batch, errRunAlone)
	// The batch is still blocked by a lock after half of the timeout. Let each caller retry its own request, so that
	// the requests queued behind the batch don't time out.
	case isBlocked && time.Since(takenAt) > b.busyTimeout/2:
		failAll(batch, errRunAlone)
	case isBlocked:
		b.retryParts(ctx, takenAt, splitByLock(batch))
	case len(batch) > 1:
		middle := len(batch) / 2
		b.retryParts(ctx, takenAt, [2][]R{batch[:middle], batch[middle:]})
	default:
		failAll(batch, err)
	}
}

// retryParts runs the two parts of a failed batch one after the other, each in a new transaction.
func (b *Batcher[R]) retryParts(ctx context.Context, takenAt time.Time, parts [2][]R) {
	for _, part := range parts {
		err := b.transact(ctx, waitBriefly, func() []R { return part })
		b.finish(ctx, part, takenAt, err)
	}
}

// needOneLock reports whether all requests in the batch lock the same row, so that splitting the batch can't help.
func needOneLock[R Request](batch []R) bool {
	return !slices.ContainsFunc(batch, func(r R) bool { return r.LockName() != batch[0].LockName() })
}

// splitByLock splits a batch whose requests lock at least two different rows. Requests that lock the same row are
// blocked together, so they stay in one part, in their order. Neither part is empty.
func splitByLock[R Request](batch []R) [2][]R {
	sorted := slices.SortedStableFunc(slices.Values(batch), func(x, y R) int { return strings.Compare(x.LockName(), y.LockName()) })
	isBoundary := func(i int) bool { return i > 0 && sorted[i-1].LockName() != sorted[i].LockName() }
	cut := len(sorted) / 2
	for cut > 0 && !isBoundary(cut) {
		cut--
	}
	// If no cut was found, the whole first half of the requests locks one row. Cut after the last request for that row.
	for !isBoundary(cut) {
		cut++
	}
	return [2][]R{sorted[:cut], sorted[cut:]}
}

// A lockWait says how long a transaction on a database server waits for a row lock.
type lockWait int

const (
	waitFully   lockWait = iota // wait for a lock as long as the driver allows
	waitBriefly                 // wait for a lock only a moment, because other requests are queued behind this one
)

// transact runs a batch of requests in one transaction, and after the commit caches the rows that it has read and
// written. take returns the batch, and is called each time that the driver runs the transaction's body.
func (b *Batcher[R]) transact(ctx context.Context, wait lockWait, take func() []R) error {
	var cached []CachedRow
	err := b.db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		batch := take()
		if len(batch) == 0 {
			return nil // all callers have stopped waiting, and have withdrawn their requests
		}
		if !b.isRemote {
			return b.execute(ctx, tx, batch)
		}
		loose, isLoose := tx.(driver.LooseGuesser)
		isLoose = isLoose && loose.GuessesLoosely()
		if guesser, ok := tx.(driver.Guesser); ok && b.isOptimistic {
			written, done, err := b.tryOptimistic(ctx, guesser, isLoose, batch)
			cached = written
			if done || err != nil {
				return err
			}
		}
		tracked := &trackingTx{Tx: tx, brief: wait == waitBriefly, isLoose: isLoose}
		if b.isOptimistic {
			tracked.guessedFrom = b.rows
		}
		err := b.execute(ctx, tracked, batch)
		cached = tracked.cached
		return err
	})
	if err == nil {
		b.rows.Keep(cached...)
	}
	return err
}

// tryOptimistic tries to run a batch without reading, by using cached rows. Its writes take effect only if the stored
// rows still equal the cached ones. On success, it returns the updated rows for the cache. If done is false and err is
// nil, nothing was written, and the batch must run again with real reads.
func (b *Batcher[R]) tryOptimistic(ctx context.Context, tx driver.Guesser, isLoose bool, batch []R) (_ []CachedRow, done bool, err error) {
	optimistic := &optimisticTx{Tx: tx, known: b.rows, isLoose: isLoose}
	tracked := &trackingTx{Tx: optimistic}
	if b.execute(ctx, tracked, batch) != nil || !optimistic.insertsAllAbsent() {
		return nil, false, nil
	}
	for _, r := range batch {
		// Abandon the attempt on cached rows if a request writes nothing, for example because it is refused. Only a
		// write makes the database verify the cached rows, so that request's result could be based on stale data.
		if !r.Writes() {
			return nil, false, nil
		}
	}
	done, err = tx.Guess(ctx, optimistic.same, optimistic.writes...)
	if done {
		return tracked.cached, true, err
	}
	b.rows.distrust(optimistic.cached)
	return nil, false, err
}

// failAll fails every request in a batch with the error of the batch's transaction. If err is nil, it changes nothing.
func failAll[R Request](batch []R, err error) {
	if err == nil {
		return
	}
	unknown, isUnknown := errors.AsType[*driver.UnknownOutcomeError](err)
	for _, r := range batch {
		switch {
		case !isUnknown:
			r.Fail(err)
		// The commit may or may not have succeeded, so a request that wrote something has an unknown outcome. If a
		// standby server has not confirmed the commit, every request has. For example, a failover could lose the row
		// that made a request a duplicate.
		case r.Writes(), errors.Is(err, runner.ErrUnconfirmed):
			r.Fail(r.UnknownOutcome(unknown.Err))
		// This request wrote nothing, so fail it with an error that is safe to retry. Its own result can't be trusted:
		// it may depend on another request's write, and the commit of that write is in doubt.
		default:
			r.Fail(&store.UnavailableError{Reason: "the transaction that it was decided in may not have been committed", Err: unknown.Err})
		}
	}
}

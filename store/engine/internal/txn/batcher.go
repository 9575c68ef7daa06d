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

// A Batcher does group commit for one kind of request, such as the commits of owners. Requests that arrive during a
// transaction share the next one, and so its round trips and its sync to disk. Each still gets its own verdict:
// success, a refusal or an error.
//
// # Steps
//
//  1. A caller puts its request into a [group.Queue]. It waits until it has a verdict or becomes the leader.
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
//     rest on a neighbour's write.
//   - A request is run again only if its last transaction is known to have written nothing.
//   - A request that is withdrawn before step 3 leaves no trace. After that it can't be withdrawn, so a caller that
//     gives up gets an unknown outcome. So do the leader's neighbours if it panics.
//   - A queue has one batch at a time. Batches of different queues or processes are kept apart only by the database's
//     locks.
//
// # Rejected designs
//
// A queue for each lock would keep blocked requests apart without any splitting. But requests for different owners or
// sequences would never share a transaction, so a load that is spread over many of them would gain nothing.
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

	// rows caches the rows that a batch on a server has read and written. They are added only after the commit.
	rows *RowCache
	// busyTimeout limits how long a request waits in a queue, and again how long it waits for a lock in the field
	// blocked. The driver limits its own waits.
	busyTimeout time.Duration
	// isRemote says that transactions go to a server. It is false in a caller's transaction, whatever the database.
	isRemote bool
	// isOptimistic allows a first attempt without reading. It has an effect only if isRemote is set.
	isOptimistic bool

	// queue is nil exactly if db is a caller's open transaction. Then each request runs alone, and the fields below are
	// unused.
	queue *group.Queue[R]
	// urgent is a second queue for requests such as lease renewals, because the leader of the first can wait long for a
	// connection. It is nil until the first such request comes, and is never replaced.
	urgent atomic.Pointer[group.Queue[R]]
	// partitions has the queues of a partitioned database, which replace queue and urgent. Otherwise it is nil.
	partitions *partitionQueues[R]
	// blocked has a lock for each [Request.LockName]. A caller whose request was handed back holds that lock during its
	// own transaction. So all requests that are blocked on one row use only one connection.
	blocked turns.Turns
}

// An Executor is a [Batcher] without its type parameter. Give it only requests of the batcher's type.
//
// Domains keep their batcher in a field of this type. Users' packages see the fields of a domain, and would compile the
// batcher and the tables of its requests again: see package table.
type Executor interface {
	Execute(ctx context.Context, r Request) error
	ExecuteAlone(ctx context.Context, r Request) error
	IsRemote() bool
}

// A Request is one write that can share a transaction with others.
type Request interface {
	group.Member

	// Writes reports whether the request writes anything, as it was decided last.
	Writes() bool
	// LockName names what the request locks, such as an owner or a sequence. Requests with the same name wait for the
	// same lock.
	LockName() string
	// Partition names the partition of the request's rows. Requests with the same name can share a batch: see
	// [Partitioner].
	Partition() string
}

// An Outcome is the result of deciding a request: whether it writes, and its refusal or error. Requests embed it to
// implement a part of [Request].
type Outcome struct {
	HasWrites bool
	Err       error
}

// Writes reports whether the decision writes anything.
func (o *Outcome) Writes() bool { return o.HasWrites }

// Verdict implements [group.Member].
func (o *Outcome) Verdict() error { return o.Err }

// Fail replaces the request's verdict with err.
func (o *Outcome) Fail(err error) { o.Err = err }

// An ExecuteFunc carries out a batch: it reads what the requests depend on, decides them in order, and writes their
// changes. Each request keeps its own verdict, and the returned error is the database's. It can be called again for the
// same requests, so it must set every verdict anew.
type ExecuteFunc[R Request] func(ctx context.Context, tx driver.Tx, batch []R) error

// NewBatcher returns a batcher whose requests always read before they write.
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

// NewOptimisticBatcher returns a batcher that first tries to write without reading, if the driver is a
// [driver.Guesser].
func NewOptimisticBatcher[R Request](h *Handle, execute ExecuteFunc[R]) *Batcher[R] {
	b := NewBatcher(h, execute)
	b.isOptimistic = true
	return b
}

// IsRemote reports whether transactions go to a server, which can run several at the same time.
func (b *Batcher[R]) IsRemote() bool { return b.isRemote }

// errRunAlone tells a caller to run its request in a transaction of its own, because another transaction holds a lock
// that it needs. It never leaves [Batcher.Execute].
var errRunAlone = errors.New("engine: the request must be carried out alone")

// Execute runs a request in the next batch, and returns its verdict after the commit. If ctx ends first, a batch may
// still use the request, so the caller must not read it after an error.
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

// executeInBatch queues a request, and returns its verdict.
func (b *Batcher[R]) executeInBatch(ctx context.Context, r R) error {
	if b.partitions == nil {
		return b.executeInQueue(ctx, b.queueFor(ctx), r)
	}
	queue, leave := b.partitions.enter(queueName{r.Partition(), runner.IsUrgent(ctx)})
	defer leave()
	return b.executeInQueue(ctx, queue, r)
}

// executeInQueue adds a request to a queue and waits for its verdict. If the caller becomes the leader, it runs the
// batch.
func (b *Batcher[R]) executeInQueue(ctx context.Context, queue *group.Queue[R], r R) error {
	return queue.Do(ctx, r, b.busyTimeout, func(ctx context.Context, r R) { b.flush(ctx, queue, r) })
}

// queueFor returns the urgent queue if ctx asks for it, and otherwise the ordinary one. It is for databases without
// partitions.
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

// flush runs one batch as the queue's leader: it begins a transaction, takes the waiting requests, commits, and wakes
// their callers. own is the leader's request, which fails alone if no transaction can begin.
func (b *Batcher[R]) flush(ctx context.Context, queue *group.Queue[R], own R) {
	var batch []R
	var takenAt time.Time
	if b.isRemote {
		ctx = context.WithoutCancel(ctx) // the leader can return early, and the batch goes on for the others
	}
	err := b.transact(ctx, waitBriefly, func() []R {
		if batch == nil { // a transaction that the driver repeats keeps its batch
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

// finish makes a batch's verdicts final after its transaction has ended with err. If only some requests may be to blame
// for a failure, it splits the batch and runs the parts again.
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
	case isBlocked && time.Since(takenAt) > b.busyTimeout/2: // more splitting could let the waiting requests time out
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

// needOneLock reports whether all requests have the same lock name.
func needOneLock[R Request](batch []R) bool {
	return !slices.ContainsFunc(batch, func(r R) bool { return r.LockName() != batch[0].LockName() })
}

// splitByLock splits a batch that has at least two lock names. Requests with the same name are blocked together, so
// they stay in one part, in their order. Neither part is empty.
func splitByLock[R Request](batch []R) [2][]R {
	sorted := slices.SortedStableFunc(slices.Values(batch), func(x, y R) int { return strings.Compare(x.LockName(), y.LockName()) })
	isBoundary := func(i int) bool { return i > 0 && sorted[i-1].LockName() != sorted[i].LockName() }
	cut := len(sorted) / 2
	for cut > 0 && !isBoundary(cut) {
		cut--
	}
	for !isBoundary(cut) { // the first name reaches past the middle
		cut++
	}
	return [2][]R{sorted[:cut], sorted[cut:]}
}

// A lockWait says how long a transaction on a server waits for a lock.
type lockWait int

const (
	waitFully   lockWait = iota // as long as the driver allows
	waitBriefly                 // only a moment, because a queue waits for the transaction: see [driver.Read]
)

// transact runs a batch in one transaction, and caches its rows after the commit. take returns the batch, and is called
// each time that the driver runs the transaction's body.
func (b *Batcher[R]) transact(ctx context.Context, wait lockWait, take func() []R) error {
	var cached []CachedRow
	err := b.db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		batch := take()
		if len(batch) == 0 {
			return nil // all requests were withdrawn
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

// tryOptimistic decides a batch on cached rows, and writes it on the condition that they are unchanged. It returns
// these rows as the batch leaves them. If done is false and err is nil, nothing was written, and the batch must read.
func (b *Batcher[R]) tryOptimistic(ctx context.Context, tx driver.Guesser, isLoose bool, batch []R) (_ []CachedRow, done bool, err error) {
	optimistic := &optimisticTx{Tx: tx, known: b.rows, isLoose: isLoose}
	tracked := &trackingTx{Tx: optimistic}
	if b.execute(ctx, tracked, batch) != nil || !optimistic.insertsAllAbsent() {
		return nil, false, nil
	}
	for _, r := range batch {
		if !r.Writes() { // a refusal or a duplicate must rest on a real read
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

// failAll replaces the verdicts of a batch with the error of its transaction. If err is nil, it changes nothing.
func failAll[R Request](batch []R, err error) {
	if err == nil {
		return
	}
	unknown, isUnknown := errors.AsType[*driver.UnknownOutcomeError](err)
	for _, r := range batch {
		switch {
		case !isUnknown:
			r.Fail(err)
		case r.Writes(), errors.Is(err, runner.ErrUnconfirmed): // a duplicate is as uncertain as its first commit
			r.Fail(r.UnknownOutcome(unknown.Err))
		default: // it writes nothing, but may rest on what a neighbour writes
			r.Fail(&store.UnavailableError{Reason: "the transaction that it was decided in may not have been committed", Err: unknown.Err})
		}
	}
}

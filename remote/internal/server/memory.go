package server

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/remote/internal/wire"
	"golang.org/x/sync/semaphore"
	"google.golang.org/protobuf/proto"
)

// The memory of all calls together is bounded. A call has a part of one budget at a time:
//
//  1. While its body arrives, it is charged for the buffer, which grows with what the caller has really sent.
//  2. Before the body is inflated or decoded, it waits until its lane has room for an estimate of all that it will allocate.
//     The estimate assumes as many items as fit its size. After decoding, the call gives back the unused part.
//  3. A long call then exchanges that for the size of its request, and each call for the size of a response that it sends.
//
// An observer repeats steps 2 and 3 for each snapshot: see [snapshotRoom]. The manual states the sum of all budgets.
//
// # Invariants
//
//   - The caller decides how long steps 1 and 3 take. So nobody waits for their memory: a call that finds none is refused, and one
//     caller never gets all of it. A call never waits for its caller while it has the memory of step 2.
//   - No call waits with an unread body. That would stop the other calls of its HTTP/2 connection.
//   - The calls that keep a worker's jobs alive have lanes of their own, and need nothing for steps 1 and 3 at their usual sizes.
//   - No charge exceeds what one caller can get. So an idle server takes each request, and refuses a malformed one for good.
//   - A call that may have written is never refused.
const (
	freeBytes  = 16 << 10  // of a body or a response; a connection's own buffers have as much
	smallBytes = 256 << 10 // a larger body moves to the lane of large requests

	callCost  = 32 << 10        // of any call
	readCost  = 8 << 20         // of a read, for what it loads from the store
	byteCost  = 8               // for the copies that decoding, the store and its driver make of each byte
	itemCost  = 256             // of a message or a list item, which can take as little as two bytes of a request
	keptCost  = 3               // for each byte of a long call's request, or of a response
	roomDelay = 5 * time.Second // how long a call waits in step 2

	decodedItemCost = 2 << 10 // of an item that a request really has, such as a job, with the store's work for it

	snapshotCost = 3 * readCost // for a page each of running, waiting and claimable jobs
)

// A class says which calls share a lane, and how long they last.
type class int

const (
	ordinary class = iota
	reads          // they write nothing, and their responses can be large
	settles        // they renew or end a lease
	attends
	claims
	observes
)

func (c class) isLong() bool { return c == attends || c == claims || c == observes }

// canDropResponse reports whether a call may fail instead of sending its response. A claim then gives its jobs back.
func (c class) canDropResponse() bool { return c == reads || c == observes || c == claims }

// costOf estimates what a request of this size allocates until it has its response.
func (c class) costOf(size int, costOfItems int64) int64 {
	cost := callCost + byteCost*int64(size) + costOfItems
	if c == reads {
		cost += readCost
	}
	return cost
}

// observingBytes has room for four snapshots.
const observingBytes = 4 * snapshotCost

// budgets have the memory of a server.
type budgets struct {
	urgent, batches, ordinary, reading, large *lane
	waiting, sending                          *quota
	measuring                                 *semaphore.Weighted // limits the processors that inflate large messages to learn their size

	observing *semaphore.Weighted // for the snapshots that are being loaded; first come, first served
}

func newBudgets() budgets {
	return budgets{
		urgent:    newLane(12<<20, 32<<20),
		batches:   newLane(12<<20, 48<<20),
		ordinary:  newLane(12<<20, 48<<20),
		reading:   newLane(12<<20, 64<<20),
		large:     newLane(100<<20, 192<<20),
		waiting:   newQuota(48 << 20),
		sending:   newQuota(96 << 20),
		measuring: semaphore.NewWeighted(1),
		observing: semaphore.NewWeighted(observingBytes),
	}
}

func (m budgets) laneOf(c class, size int) *lane {
	switch {
	case size > smallBytes:
		return m.large
	case (c == settles || c == attends) && size <= freeBytes:
		return m.urgent
	case c == settles:
		return m.batches
	case c == reads:
		return m.reading
	}
	return m.ordinary
}

// A lane has the memory for steps 1 and 2 of some calls.
type lane struct {
	receiving *quota
	working   *semaphore.Weighted // first come, first served
	capacity  int64               // of working
}

func newLane(receiving, working int64) *lane {
	return &lane{receiving: newQuota(receiving), working: semaphore.NewWeighted(working), capacity: working}
}

// A quota is memory that nobody waits for. One caller can have two thirds of it.
type quota struct {
	capacity, share int64

	mu       sync.Mutex
	used     int64
	byCaller map[string]int64
}

func newQuota(capacity int64) *quota {
	return &quota{capacity: capacity, share: capacity / 3 * 2, byCaller: map[string]int64{}}
}

// take charges a caller, and returns the function that ends the charge. If there is no room, it returns nil, unless isForced is set.
func (q *quota) take(caller string, size int64, isForced bool) (release func()) {
	if size <= 0 {
		return func() {}
	}
	size = min(size, q.share)
	q.mu.Lock()
	defer q.mu.Unlock()
	if !isForced && (q.used+size > q.capacity || q.byCaller[caller]+size > q.share) {
		return nil
	}
	q.used += size
	q.byCaller[caller] += size
	return func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.used -= size
		q.byCaller[caller] -= size
		if q.byCaller[caller] == 0 {
			delete(q.byCaller, caller)
		}
	}
}

// freeMemory ends the call's present charge, if it has one.
func (c *call) freeMemory() {
	if c.releaseMemory != nil {
		c.releaseMemory()
		c.releaseMemory = nil
	}
}

// chargeBuffer is step 1, for a buffer that replaces the present one.
func (c *call) chargeBuffer(size int) error {
	if size <= freeBytes {
		return nil
	}
	c.freeMemory()
	c.releaseMemory = c.memory.laneOf(c.class, size).receiving.take(c.caller().Name, int64(size), false)
	if c.releaseMemory == nil {
		return wire.ErrOverloaded
	}
	return nil
}

// awaitRoom is step 2, for a message of this size. The call keeps the charge for its buffer while it waits.
func (c *call) awaitRoom(ctx context.Context, size int) error {
	l := c.memory.laneOf(c.class, size)
	maxItems := int64(min(size/2, wire.MaxItems))
	cost := min(c.class.costOf(size, itemCost*maxItems), l.capacity)
	if err := acquire(ctx, l.working, cost); err != nil {
		return err
	}
	c.freeMemory()
	c.room = room{budget: l.working, size: cost}
	c.releaseMemory = func() { c.room.shrink(0) }
	return nil
}

// A room is the memory that a call has got in step 2.
type room struct {
	budget *semaphore.Weighted
	size   int64
}

// shrink gives back what exceeds size.
func (r *room) shrink(size int64) {
	if size < r.size {
		r.budget.Release(r.size - size)
		r.size = size
	}
}

// acquire waits for at most roomDelay.
func acquire(ctx context.Context, s *semaphore.Weighted, n int64) error {
	if s.TryAcquire(n) {
		return nil
	}
	waiting, cancel := context.WithTimeout(ctx, roomDelay)
	defer cancel()
	if s.Acquire(waiting, n) != nil {
		return wire.ErrOverloaded
	}
	return nil
}

// A snapshotRoom is step 2 of an observer. The observer holds the room only while it loads a snapshot, and not while
// it waits for a change or for its caller. Observers have a budget of their own, so that no read queues behind them.
type snapshotRoom struct {
	budget *semaphore.Weighted
	isHeld bool
}

// await takes the room, unless the observer holds it. It has no time limit, because a late snapshot is better than a
// broken stream, and a stream that is opened again would wait at the end of the same line.
func (r *snapshotRoom) await(ctx context.Context) error {
	if r.isHeld {
		return nil
	}
	err := r.budget.Acquire(ctx, snapshotCost)
	r.isHeld = err == nil
	return err
}

// release gives the room back, if the observer holds it.
func (r *snapshotRoom) release() {
	if r.isHeld {
		r.budget.Release(snapshotCost)
		r.isHeld = false
	}
}

// chargeLongCall is step 3 for a request that stays in memory for as long as its caller wants.
func (c *call) chargeLongCall(size int) error {
	c.freeMemory()
	c.releaseMemory = c.memory.waiting.take(c.caller().Name, keptCost*int64(size-freeBytes), false)
	if c.releaseMemory == nil {
		return wire.ErrOverloaded
	}
	return nil
}

// sendCharged is step 3 for a response.
func (c *call) sendCharged(size int, send func() error) error {
	release := c.memory.sending.take(c.caller().Name, keptCost*int64(size-freeBytes), !c.class.canDropResponse())
	if release == nil {
		return wire.ErrOverloaded
	}
	defer release()
	if !c.class.isLong() {
		c.freeMemory()
	}
	return send()
}

// refusalLogInterval is the minimum time between two lines about refusals, so that an overload does not flood the log.
const refusalLogInterval = 10 * time.Second

// A refusalCount counts the calls that have found no memory since the last line about them.
type refusalCount struct {
	mu       sync.Mutex
	unlogged int
	loggedAt time.Time
}

// add counts a refusal. It returns the number for a new line, or 0 if the last line is too recent.
func (r *refusalCount) add() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unlogged++
	if time.Since(r.loggedAt) < refusalLogInterval {
		return 0
	}
	count := r.unlogged
	r.unlogged = 0
	r.loggedAt = time.Now()
	return count
}

// logRefusal logs that a call has found no memory. A caller that has left during its wait was not refused.
func (c *call) logRefusal(ctx context.Context, err error) {
	if !errors.Is(err, wire.ErrOverloaded) || ctx.Err() != nil {
		return
	}
	if count := c.refusals.add(); count > 0 {
		c.log.WarnContext(ctx, "remote: a call is refused, because the server has no memory for it",
			"call", c.name, "caller", c.caller().Name, "refusals", count)
	}
}

// The limits that store.proto states, apart from those of every store and those on lists, which the codecs check.
const (
	// maxPageBytes is for snapshots and pages of events. Like jobhost.RemoteClaimBytes for claims, it leaves room below
	// the 4 MiB that gRPC clients read by default.
	maxPageBytes = 3 << 20
	// maxResponseBytes is for the reads that have no pages.
	maxResponseBytes = 32 << 20

	maxCauseBytes = 8 << 10 // the longest subject has five escaped names

	longestWait    = time.Minute
	shortestPeriod = 100 * time.Millisecond // between two snapshots

	// defaultMaxStreams is for each caller. It lets two thousand workers reconnect before their old streams are found broken.
	defaultMaxStreams = 4_000
	maxObservers      = 64    // of each caller, because each one reads the database
	maxFlowWaits      = 1_000 // likewise, but they read much less
)

// checkResponse returns a [*countersign.LimitError] if the response of a read is too large. To cut it would be worse: a receipt that
// is left out looks like an effect that has not happened.
func checkResponse(m proto.Message) error {
	if size := proto.Size(m); size > maxResponseBytes {
		return &countersign.LimitError{Field: "response", Unit: "bytes", Limit: maxResponseBytes, Actual: int64(size)}
	}
	return nil
}

// countFitting returns how many of the first items fit into a page.
func countFitting[Item proto.Message](items []Item) int {
	const pageBytes, itemBytes = 64, 6 // for the page's own fields, and for the tag and the length of an item
	room := maxPageBytes - pageBytes
	for i, item := range items {
		room -= proto.Size(item) + itemBytes
		if room < 0 {
			return i
		}
	}
	return len(items)
}

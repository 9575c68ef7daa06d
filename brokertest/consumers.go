package brokertest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store/memory"
)

// The cases of this file run [ack.Once] on a source while something happens to the broker, the database or the consumer.

const handlerName = "brokertest"

// A database is a store that can be away.
type database struct {
	*memory.Store
	away atomic.Bool

	mu      sync.Mutex
	handled []string // keys
}

func newDatabase() *database { return &database{Store: memory.New()} }

func (db *database) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	if db.away.Load() {
		return countersign.ErrRetryable
	}
	return db.Store.InTx(ctx, body)
}

func (db *database) handledKeys() []string {
	db.mu.Lock()
	defer db.mu.Unlock()
	return slices.Sorted(slices.Values(db.handled))
}

// A consumer is a running [ack.Once] or [ack.OnceAll].
type consumer struct {
	cancel context.CancelFunc
	ended  chan struct{}
	err    error // read it after ended
}

// consume starts a consumer. Its handler calls during, unless that is nil.
func (q *queue) consume(s ack.Source, db *database, concurrency int, during func(ctx context.Context, m ack.Message)) *consumer {
	return q.consumeWith(s, db, concurrency, func(ctx context.Context, m ack.Message) error {
		if during != nil {
			during(ctx, m)
		}
		return nil
	})
}

// consumeWith starts a consumer whose handler can fail. Its context ends when the consumer is told to stop.
func (q *queue) consumeWith(s ack.Source, db *database, concurrency int, handle func(ctx context.Context, m ack.Message) error) *consumer {
	return q.start(func(ctx context.Context) error {
		return ack.Once(ctx, s, db, handlerName, func(_ context.Context, _ *memory.Tx, m ack.Message) (bool, error) {
			if err := handle(ctx, m); err != nil {
				return false, err
			}
			db.mu.Lock()
			defer db.mu.Unlock()
			db.handled = append(db.handled, m.Key)
			return true, nil
		}, ack.Options{Concurrency: concurrency, Logger: slog.New(slog.DiscardHandler)})
	})
}

// start runs a consumer until it is stopped, at the latest when the case ends.
func (q *queue) start(run func(ctx context.Context) error) *consumer {
	ctx, cancel := context.WithCancel(q.Context())
	c := &consumer{cancel: cancel, ended: make(chan struct{})}
	q.Cleanup(c.stop)
	go func() {
		defer close(c.ended)
		c.err = run(ctx)
	}()
	return c
}

func (c *consumer) stop() {
	c.cancel()
	<-c.ended
}

func (c *consumer) hasEnded() bool { return isClosed(c.ended) }

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// eventually reports whether a condition comes true in time.
func eventually(condition func() bool) bool {
	for began := time.Now(); !condition(); time.Sleep(20 * time.Millisecond) {
		if time.Since(began) > 2*receiveTimeout {
			return false
		}
	}
	return true
}

// expectHandled waits until the messages with these keys were handled, and no others.
func (q *queue) expectHandled(c *consumer, db *database, keys ...string) {
	q.Helper()
	eventually(func() bool { return c.hasEnded() || len(db.handledKeys()) >= len(keys) })
	if c.hasEnded() {
		q.Fatalf("the consumer has ended: %v", c.err)
	}
	if got := db.handledKeys(); !slices.Equal(got, slices.Sorted(slices.Values(keys))) {
		q.failOrRepeat("handled were %q, want %q", got, keys)
	}
}

// expectNoBacklog waits until the broker has all acknowledgments, if the queue can tell.
func (q *queue) expectNoBacklog() {
	q.Helper()
	if q.Backlog == nil {
		return
	}
	var left int
	var err error
	isEmpty := eventually(func() bool {
		left, err = q.Backlog(q.Context())
		return err == nil && left == 0
	})
	if !isEmpty {
		q.failOrRepeat("the broker still has %d messages: %v", left, err)
	}
}

// publishPatiently outlasts the time that a client needs to connect again.
func (q *queue) publishPatiently(key string) {
	q.Helper()
	var err error
	eventually(func() bool {
		err = q.Publish(q.Context(), key, payloadOf(key))
		return err == nil
	})
	q.must("publish", err)
}

func numberedKeys(n int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = fmt.Sprintf("m%02d", i)
	}
	return keys
}

// restartBroker restarts the broker while a handler runs.
func restartBroker(q *queue) {
	q.needs("Restart", q.Restart != nil)
	db := newDatabase()
	began := make(chan struct{})
	begin := sync.OnceFunc(func() { close(began) })
	down := make(chan struct{})
	c := q.consume(q.source, db, 2, func(ctx context.Context, _ ack.Message) {
		begin()
		select {
		case <-down:
		case <-ctx.Done():
		}
	})
	q.publish("a", "b", "c")
	if !eventually(func() bool { return isClosed(began) }) {
		q.Fatalf("no message was delivered")
	}
	q.must("restart", q.Restart(q.Context(), func() {
		close(down)
		time.Sleep(downTime)
	}))
	q.publishPatiently("d")
	q.expectHandled(c, db, "a", "b", "c", "d")
	q.expectNoBacklog()
}

// downTime lets a client notice that its broker is away.
const downTime = 300 * time.Millisecond

// recreateUnderConsumer accepts a consumer that goes on with the new queue, and one that ends and leaves its messages there.
func recreateUnderConsumer(q *queue) {
	q.needs("Recreate", q.Recreate != nil)
	q.needs("Backlog", q.Backlog != nil)
	db := newDatabase()
	c := q.consume(q.source, db, 2, nil)
	q.publish("a")
	q.expectHandled(c, db, "a")
	q.expectNoBacklog()
	q.must("create the queue again", q.Recreate(q.Context()))
	q.publishPatiently("b")
	q.publishPatiently("c")
	eventually(func() bool { return c.hasEnded() || len(db.handledKeys()) == 3 })
	if c.hasEnded() && isEnd(c.err) {
		c = q.consume(q.Source(), db, 2, nil)
	}
	q.expectHandled(c, db, "a", "b", "c")
}

func isEnd(err error) bool {
	return errors.Is(err, countersign.ErrClosed) || errors.Is(err, countersign.ErrRefused)
}

// closeUnderConsumer closes the client of a consumer that has been receiving.
func closeUnderConsumer(q *queue) {
	q.needs("Close", q.Close != nil)
	db := newDatabase()
	c := q.consume(q.source, db, 2, nil)
	q.publish("a")
	q.expectHandled(c, db, "a")
	q.must("close", q.Close(q.Context()))
	if !eventually(c.hasEnded) {
		q.Fatalf("the consumer has not noticed that its client is closed")
	}
	if !isEnd(c.err) {
		q.Errorf("want the consumer ended by its source, got %v", c.err)
	}
}

// loseDatabase keeps the database away for longer than all deliveries would last, with more messages than places.
func loseDatabase(q *queue) {
	q.needs("LimitDeliveries", q.LimitDeliveries != nil)
	const limit = 2
	q.must("limit deliveries", q.LimitDeliveries(q.Context(), limit))
	keys := numberedKeys(6)
	q.publish(keys...)
	db := newDatabase()
	db.away.Store(true)
	c := q.consume(q.Source(), db, 2, nil)
	time.Sleep(max(limit*q.Lease+q.Lease/2, ack.FirstRetry*3/2))
	db.away.Store(false)
	q.expectHandled(c, db, keys...)
	q.expectNoBacklog()
}

// handleSlowly needs a true Deadline, because [ack.Once] extends by it.
func handleSlowly(q *queue) {
	q.needs("Backlog", q.Backlog != nil)
	db := newDatabase()
	began := make(chan struct{})
	watched := make(chan struct{})
	defer close(watched)
	source := &firstDelivery{Source: q.source}
	q.consume(source, db, 1, func(context.Context, ack.Message) {
		close(began)
		<-watched
	})
	q.publish("a")
	if !eventually(func() bool { return isClosed(began) }) {
		q.Fatalf("no message was delivered")
	}
	if q.next(q.Source(), 2*q.Lease) != nil {
		q.failOrRepeat("a message came again while its handler ran: check Message.Deadline")
	}
}

// stopWithPrefetched stops a consumer at its first message. The broker must get the acknowledgments, and another consumer the rest.
func stopWithPrefetched(q *queue) {
	q.needs("Backlog", q.Backlog != nil)
	keys := numberedKeys(20)
	q.publish(keys...)
	db := newDatabase()
	began := make(chan struct{})
	begin := sync.OnceFunc(func() { close(began) })
	c := q.consume(q.source, db, 4, func(ctx context.Context, _ ack.Message) {
		begin()
		<-ctx.Done()
	})
	if !eventually(func() bool { return isClosed(began) }) {
		q.Fatalf("no message was delivered")
	}
	c.stop()
	c = q.consume(q.Source(), db, 4, nil)
	q.expectHandled(c, db, keys...)
	q.stopWhenAcknowledged(c)

	c = q.consume(q.source, db, 4, nil) // a source works again after a stop
	q.publish("z")
	q.expectHandled(c, db, append(keys, "z")...)
	q.stopWhenAcknowledged(c)
}

// stopWhenAcknowledged stops a consumer that has handled all messages. After that, the broker must have none.
func (q *queue) stopWhenAcknowledged(c *consumer) {
	q.Helper()
	time.Sleep(downTime) // a message that was handled may be on its way a second time
	c.stop()
	q.expectNoBacklog()
}

// stopWithUnanswered finds a source whose last commit or acknowledgment covers more than what was answered.
func stopWithUnanswered(q *queue) {
	q.needs("Backlog", q.Backlog != nil)
	if _, isBuffered := q.source.(ack.BufferedSource); !isBuffered && q.Lease == 0 {
		q.Skip("not run, because the source has neither a lease nor a Flush")
	}
	q.publish("a", "b")
	unanswered := q.receive(q.source).Message().Key
	if d := q.next(q.source, idleTime); d != nil && d.Message().Key != unanswered {
		q.ack(d)
	}
	q.stop(q.source)
	db := newDatabase()
	q.consume(q.Source(), db, 2, nil)
	if !eventually(func() bool { return slices.Contains(db.handledKeys(), unanswered) }) {
		q.Errorf("the unanswered message %q did not come again", unanswered)
	}
}

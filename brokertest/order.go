package brokertest

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/relay"
)

// The cases of this file publish messages with one key, as a relay does, and let a handler fail on some of them.

// A keyedRun is a consumer of such messages. Their payloads are their names.
type keyedRun struct {
	*queue
	publisher relay.Publisher

	mu    sync.Mutex
	tries map[string]int
	done  []string
}

// consumeKeyed starts a consumer whose handler fails so often for each name.
func (q *queue) consumeKeyed(s ack.Source, failures map[string]int) *keyedRun {
	r := &keyedRun{queue: q, publisher: q.Publisher(), tries: map[string]int{}}
	q.consumeWith(s, newDatabase(), 0, func(_ context.Context, m ack.Message) error {
		name := string(m.Payload)
		r.mu.Lock()
		defer r.mu.Unlock()
		r.tries[name]++
		if r.tries[name] <= failures[name] {
			return errors.New("on purpose")
		}
		r.done = append(r.done, name)
		return nil
	})
	return r
}

func (q *queue) needsKeyOrder() {
	q.Helper()
	q.needs("Publisher", q.Publisher != nil)
	if !q.OrdersKeys {
		q.Skip("not run, because Harness.OrdersKeys is false")
	}
}

// publishAndAwaitTry makes a message the first that is delivered, also by a broker that keeps no order.
func (r *keyedRun) publishAndAwaitTry(name string) {
	r.Helper()
	r.publishNamed(name)
	r.await(func() bool { return r.tries[name] > 0 })
}

func (r *keyedRun) publishNamed(name string) {
	r.Helper()
	r.must("publish", r.send(r.publisher, newPublication(relay.OwnerOfKey("customer"), []byte(name)), receiveTimeout))
}

func (r *keyedRun) await(condition func() bool) {
	eventually(func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return condition()
	})
}

func (r *keyedRun) expectDone(names ...string) {
	r.Helper()
	r.await(func() bool { return len(r.done) >= len(names) })
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.Equal(r.done, names) {
		r.failOrRepeat("succeeded have %q, want %q; the tries are %v", r.done, names, r.tries)
	}
}

func keepKeyOrder(q *queue) {
	q.needsKeyOrder()
	r := q.consumeKeyed(q.source, map[string]int{"first": 1})
	r.publishAndAwaitTry("first")
	r.publishNamed("second")
	r.expectDone("first", "second")
}

// spareNeighbour puts a message that needs all its deliveries behind one that uses up its own.
func spareNeighbour(q *queue) {
	q.needsKeyOrder()
	q.needs("LimitDeliveries", q.LimitDeliveries != nil)
	const limit = 2
	q.must("limit deliveries", q.LimitDeliveries(q.Context(), limit))
	source := q.Source()
	r := q.consumeKeyed(source, map[string]int{"poison": 1 << 30, "neighbour": limit - 1})
	r.publishAndAwaitTry("poison")
	if limited, ok := source.(ack.LimitedSource); ok && limited.DeliveryLimit() == ack.UnknownLimit {
		q.Skip("not run, because the source can't read the limit")
	}
	r.publishNamed("neighbour")
	r.expectDone("neighbour")
}

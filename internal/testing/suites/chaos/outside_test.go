package chaos

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/relay"
)

// A source is a broker's connection to one gate.
type source struct {
	deliveries chan delivery
	// acknowledged has the items with an acknowledgment that no offer has returned yet. So one that comes late counts.
	acknowledged sync.Map
}

func newSource() *source { return &source{deliveries: make(chan delivery)} }

// visibilityTimeout is when the broker gives a delivery without an answer to somebody else.
const visibilityTimeout = 5 * time.Second

var errNotAcknowledged = fmt.Errorf("not acknowledged: %w", countersign.ErrRetryable)

// offer delivers an item, and returns nil if the gate has acknowledged it.
func (s *source) offer(ctx context.Context, i item) error {
	ctx, cancel := context.WithTimeout(ctx, visibilityTimeout)
	defer cancel()
	d := delivery{item: i, from: s, answer: make(chan error, 1)}
	select {
	case s.deliveries <- d:
	case <-ctx.Done():
	}
	select {
	case rejection := <-d.answer:
		if rejection != nil {
			return rejection
		}
	case <-ctx.Done():
	}
	_, isAcknowledged := s.acknowledged.LoadAndDelete(i.number)
	if !isAcknowledged {
		return errNotAcknowledged
	}
	return nil
}

func (s *source) Receive(ctx context.Context) (ack.Delivery, error) {
	select {
	case d := <-s.deliveries:
		return d, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (*source) Confirms() bool { return true }

type delivery struct {
	item
	from   *source
	answer chan error // nil unless it is rejected
}

func (d delivery) Message() ack.Message {
	return ack.Message{ID: d.id(), Key: d.id(), Payload: []byte(d.id()), ReceiveCount: d.delivery}
}

func (d delivery) Ack(context.Context) (bool, error) {
	d.from.acknowledged.Store(d.number, true)
	d.answer <- nil
	return true, nil
}

func (d delivery) Nack(context.Context, string, time.Duration) error {
	d.answer <- nil
	return nil
}

func (d delivery) Reject(_ context.Context, reason string) error {
	d.answer <- fmt.Errorf("rejected: %s", reason)
	return nil
}

func (delivery) Extend(context.Context) error { return nil }

// A provider charges for every call, also for one with a key that it knows. So a gate that repeats a
// call without asking shows.
type provider struct {
	mu      sync.Mutex
	charged []string // items
	keys    []string // their idempotency keys
}

func (p *provider) charge(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := ctx.Err(); err != nil { // the reservation is over, and lookUp may have said "absent"
		return ack.Evidence{}, ack.NotReached(err)
	}
	p.charged = append(p.charged, a.Key)
	p.keys = append(p.keys, a.ProviderKey)
	return ack.Evidence{ID: a.ProviderKey}, nil
}

func (p *provider) lookUp(_ context.Context, r ack.Record) (ack.Finding, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if slices.Contains(p.keys, r.ProviderKey) {
		return ack.Finding{Evidence: r.ProviderKey}, nil
	}
	return ack.Finding{Absent: true}, nil
}

// A receiver takes what a relay publishes at least once. It drops a copy only if the relay has said
// that there may be one.
type receiver struct {
	mu       sync.Mutex
	received []string        // items
	repeated map[string]bool // whether any of an item's publications has said so
}

func (r *receiver) receive(p relay.Publication) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.repeated == nil {
		r.repeated = map[string]bool{}
	}
	id := p.Effect.ID
	wasRepeated, isKnown := r.repeated[id]
	r.repeated[id] = wasRepeated || p.Repeated
	if !isKnown || !r.repeated[id] {
		r.received = append(r.received, id)
	}
}

func (r *receiver) items() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.received)
}

package ack_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/require"
)

const leasingTimeout = 30 * time.Second

// A leasingBroker delivers the oldest visible message, counts its deliveries, and hides it for a time. It orders nothing.
type leasingBroker struct {
	limit           int           // of deliveries; 0 is none
	retention       time.Duration // 0 is for ever
	hidesLimit      bool
	hidesRetention  bool
	keeper          ack.Keeper
	refusesRejected bool

	mu       sync.Mutex
	messages []*leasedMessage
	counts   map[string]int // of deliveries, by key
	left     []string       // how the messages without an acknowledgment have left
	changed  chan struct{}
}

type leasedMessage struct {
	ack.Message
	visibleAt time.Time
}

func newLeasingBroker(b *leasingBroker) *leasingBroker {
	b.counts = map[string]int{}
	b.changed = make(chan struct{}, 1)
	return b
}

// change calls f under the lock, and wakes Receive.
func (b *leasingBroker) change(f func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f()
	select {
	case b.changed <- struct{}{}:
	default:
	}
}

// send publishes messages whose payload is "body of" and their key.
func (b *leasingBroker) send(orderKey string, keys ...string) {
	b.change(func() {
		for _, key := range keys {
			m := ack.Message{ID: key, Key: key, OrderKey: orderKey, Payload: []byte("body of " + key), PublishedAt: time.Now(), Keeper: b.keeper}
			if b.retention > 0 && !b.hidesRetention {
				m.ExpiresAt = m.PublishedAt.Add(b.retention)
			}
			b.messages = append(b.messages, &leasedMessage{Message: m})
		}
	})
}

func (b *leasingBroker) deliveries(key string) (n int) {
	b.change(func() { n = b.counts[key] })
	return n
}

func (b *leasingBroker) departures() (left []string) {
	b.change(func() { left = slices.Clone(b.left) })
	return left
}

func (*leasingBroker) Confirms() bool { return true }

func (b *leasingBroker) DeliveryLimit() int {
	if b.hidesLimit {
		return ack.UnknownLimit
	}
	return b.limit
}

func (b *leasingBroker) Receive(ctx context.Context) (ack.Delivery, error) {
	for ctx.Err() == nil {
		d, wait := b.take()
		if d != nil {
			return d, nil
		}
		select {
		case <-b.changed:
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}
	return nil, ctx.Err()
}

func (b *leasingBroker) take() (d ack.Delivery, wait time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	wait = time.Hour
	for _, m := range slices.Clone(b.messages) {
		switch hidden := time.Until(m.visibleAt); {
		case b.retention > 0 && time.Since(m.PublishedAt) >= b.retention:
			b.remove(m, "expired")
		case hidden > 0:
			wait = min(wait, hidden)
		case b.limit > 0 && m.ReceiveCount >= b.limit:
			b.remove(m, "over the limit")
		default:
			m.ReceiveCount++
			b.counts[m.Key]++
			m.visibleAt = time.Now().Add(leasingTimeout)
			m.Deadline = m.visibleAt
			m.LastDelivery = m.ReceiveCount == b.limit && !b.hidesLimit
			return &leasedDelivery{broker: b, stored: m, message: m.Message}, 0
		}
	}
	return nil, wait
}

func (b *leasingBroker) remove(m *leasedMessage, how string) {
	if at := slices.Index(b.messages, m); at >= 0 {
		b.messages = slices.Delete(b.messages, at, at+1)
		if how != "" {
			b.left = append(b.left, m.Key+" "+how)
		}
	}
}

type leasedDelivery struct {
	broker  *leasingBroker
	stored  *leasedMessage
	message ack.Message
}

func (d *leasedDelivery) Message() ack.Message { return d.message }

func (d *leasedDelivery) Envelope() ack.Envelope {
	return ack.Envelope{Subject: "orders", Headers: []ack.Header{{Name: "tenant", Value: []byte("7")}}, Body: d.message.Payload}
}

func (d *leasedDelivery) Ack(context.Context) (bool, error) {
	d.broker.change(func() { d.broker.remove(d.stored, "") })
	return true, nil
}

func (d *leasedDelivery) Reject(context.Context, string) error {
	if d.broker.refusesRejected {
		return errors.New("the dead-letter queue is missing")
	}
	d.broker.change(func() { d.broker.remove(d.stored, "rejected") })
	return nil
}

func (d *leasedDelivery) Nack(_ context.Context, _ string, delay time.Duration) error {
	d.broker.change(func() { d.stored.visibleAt = time.Now().Add(delay) })
	return nil
}

func (d *leasedDelivery) Extend(ctx context.Context) error { return d.Nack(ctx, "", leasingTimeout) }

const always = 1 << 30

// A script is a handler that fails so often for each key.
type script struct {
	failures map[string]int
	takes    time.Duration

	mu    sync.Mutex
	tries map[string]int
	done  []string
}

func (s *script) handle(m ack.Message) error {
	time.Sleep(s.takes)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.tries == nil {
		s.tries = map[string]int{}
	}
	s.tries[m.Key]++
	if s.tries[m.Key] <= s.failures[m.Key] {
		return errors.New("on purpose")
	}
	s.done = append(s.done, m.Key)
	return nil
}

func (s *script) succeeded() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.done)
}

func (s *script) triesOf(key string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tries[key]
}

// start runs a consumer with this handler.
func (s *script) start(t *testing.T, run consumer, source ack.Source, db *outageStore, o ack.Options) (stop func()) {
	t.Helper()
	o.Logger = quiet
	return startConsumer(t, func(ctx context.Context) error { return run(ctx, source, db, o, s.handle) })
}

// lettersOf returns the dead letters of a message of runOnce or runGate.
func lettersOf(t *testing.T, db store.Backend, key string) (letters []ops.DeadLetter) {
	t.Helper()
	for _, scope := range []string{"h", payments().OperationScope} {
		some, err := ops.ReadDeadLetters(t.Context(), db, countersign.NewSubject(countersign.DeliverySubject, scope+":"+key))
		require.NoError(t, err)
		letters = append(letters, some...)
	}
	return letters
}

func refusalsOf(t *testing.T, db ack.Operations) (all []ack.Refusal) {
	t.Helper()
	page, err := db.ListRefusedDeliveries(t.Context(), ack.ListRefusedDeliveries{})
	require.NoError(t, err)
	for _, d := range page.Deliveries {
		all = append(all, d.Refusal)
	}
	return all
}

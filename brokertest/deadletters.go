package brokertest

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
)

// A watchedSource calls a function before each Reject.
type watchedSource struct {
	ack.Source
	beforeReject func()
}

type watchedDelivery struct {
	ack.Delivery
	beforeReject func()
}

func (s watchedSource) Receive(ctx context.Context) (ack.Delivery, error) {
	d, err := s.Source.Receive(ctx)
	if err != nil {
		return nil, err
	}
	return watchedDelivery{d, s.beforeReject}, nil
}

func (d watchedDelivery) Reject(ctx context.Context, reason string) error {
	d.beforeReject()
	return d.Delivery.Reject(ctx, reason)
}

// keepDeadLetter sends a message whose key belongs to another one.
func keepDeadLetter(q *queue) {
	q.needs("DeadLetters", q.DeadLetters != nil)
	deadLetters := q.DeadLetters()
	db := q.databaseWithAnswer("a")
	var version uint32
	if q.PublishWithVersion != nil {
		version = 7
		q.must("publish", q.PublishWithVersion(q.Context(), "a", payloadOf("a"), version))
	} else {
		q.publish("a")
	}
	var wasRecorded atomic.Bool
	q.consume(watchedSource{q.source, func() {
		page, err := db.ListRefusedDeliveries(context.Background(), ack.ListRefusedDeliveries{Key: handlerName + ":a"})
		wasRecorded.Store(err == nil && len(page.Deliveries) > 0)
	}}, db, 1, nil)
	m := q.receiveDeadLetter(deadLetters)
	if m.Key != "a" || !bytes.Equal(m.Payload, payloadOf("a")) || m.SchemaVersion != version {
		q.Errorf("the dead letter has the key %q, the payload %q and the schema version %d", m.Key, m.Payload, m.SchemaVersion)
	}
	if !wasRecorded.Load() {
		q.Errorf("the message is a dead letter, and its refusal was not recorded before")
	}
	q.expectNoBacklog()
}

// databaseWithAnswer returns a database in which another message has a key.
func (q *queue) databaseWithAnswer(key string) *database {
	q.Helper()
	db := newDatabase()
	_, err := once.Do(q.Context(), db, once.Message{Handler: handlerName, ID: key}, func(context.Context, *memory.Tx) (bool, error) { return true, nil })
	q.must("answer another message", err)
	return db
}

// keepLetterInStore finds a source that refuses to start without a destination, or that claims to have one.
func keepLetterInStore(q *queue) {
	q.needs("SourceWithoutDeadLetters", q.SourceWithoutDeadLetters != nil)
	db := q.databaseWithAnswer("a")
	q.publish("a")
	c := q.consume(q.SourceWithoutDeadLetters(), db, 1, nil)
	var letters []ops.DeadLetter
	eventually(func() bool {
		letters, _ = ops.ReadDeadLetters(q.Context(), db.Store, countersign.NewSubject(countersign.DeliverySubject, handlerName+":a"))
		return len(letters) > 0 || c.hasEnded()
	})
	if c.hasEnded() {
		q.Fatalf("the consumer has ended: %v", c.err)
	}
	if len(letters) != 1 || !bytes.Equal(letters[0].Body, payloadOf("a")) {
		q.Fatalf("the store has the dead letters %+v, want one with the body %q", letters, payloadOf("a"))
	}
	q.expectNoBacklog()
}

func (q *queue) receiveDeadLetter(s ack.Source) ack.Message {
	q.Helper()
	d := q.nextOfAnyPayload(s, receiveTimeout)
	if d == nil {
		q.Fatalf("the rejected message is not at the dead-letter destination")
		return ack.Message{}
	}
	_, _ = d.Ack(q.Context())
	return d.Message()
}

func keepForeignDeadLetter(q *queue) {
	q.needs("DeadLetters", q.DeadLetters != nil)
	q.needs("PublishWithoutKey", q.PublishWithoutKey != nil)
	deadLetters := q.DeadLetters()
	for _, payload := range oddPayloads() {
		if !q.publishForeign(payload) {
			continue
		}
		ctx, cancel := context.WithTimeout(q.Context(), receiveTimeout)
		d, err := q.source.Receive(ctx)
		cancel()
		q.skipIfKeyless(err)
		q.must("receive", err)
		if err := d.Reject(q.Context(), "a reason\r\nof two lines, with \x00, \xff and é"); err != nil {
			q.failOrRepeat("reject: %v", err)
		}
		if got := q.receiveDeadLetter(deadLetters).Payload; !bytes.Equal(got, payload) {
			q.failOrRepeat("the dead letter of %q has the payload %q", payload, got)
		}
	}
}

func breakDeadLetters(q *queue) {
	q.needs("BreakDeadLetters", q.BreakDeadLetters != nil)
	if q.DeadLetters != nil {
		q.DeadLetters()
	}
	q.publish("a")
	d := q.receiveKey(q.source, "a")
	q.must("break the dead-letter destination", q.BreakDeadLetters(q.Context()))
	ctx, cancel := context.WithTimeout(q.Context(), idleTime)
	defer cancel()
	if d.Reject(ctx, "it can't be handled") == nil {
		q.Fatalf("a message was rejected, and its dead-letter destination has not taken it")
	}
	q.ack(q.receiveKey(q.source, "a"))
}

// publishForeign reports whether the broker can carry the payload.
func (q *queue) publishForeign(payload []byte) bool {
	q.Helper()
	err := q.PublishWithoutKey(q.Context(), payload)
	if errors.Is(err, errors.ErrUnsupported) {
		q.Logf("the broker can't carry the payload %.20q", payload)
		return false
	}
	q.must("publish", err)
	return true
}

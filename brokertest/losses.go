package brokertest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
)

// The cases of this file look for ways in which a message leaves the broker unhandled, or a consumer
// waits for nothing.

// idleTime outlasts a poll of one second.
const idleTime = 1500 * time.Millisecond

func stayIdle(q *queue) {
	if d := q.next(q.source, cmp.Or(q.Idle, idleTime)); d != nil {
		q.Fatalf("an empty queue has delivered %+v", d.Message())
	}
	q.publish("a")
	q.ack(q.receiveKey(q.source, "a"))
}

func acknowledgeOutOfOrder(q *queue) {
	q.publish("a", "b")
	first, others := q.receiveFirstOf([]string{"a", "b"})
	d := q.next(q.source, receiveTimeout)
	if d == nil {
		q.Fatalf("no message came after an unanswered one")
		return
	}
	q.ack(d)
	left := first.Message().Key
	if d.Message().Key == left { // the broker delivers one message at a time
		left = others[0]
	}
	q.ack(q.receiveKey(q.source, left))
}

func closeSource(q *queue) {
	q.needs("Close", q.Close != nil)
	q.must("close", q.Close(q.Context()))
	if _, err := q.handleOne(q.source, memory.New()); !isEnd(err) {
		q.Errorf("want the consumer ended by its source, got %v", err)
	}
}

// A firstDelivery is a source that ends after one delivery.
type firstDelivery struct {
	ack.Source
	delivery ack.Delivery
}

func (f *firstDelivery) Receive(ctx context.Context) (ack.Delivery, error) {
	if f.delivery != nil {
		return nil, countersign.ErrClosed
	}
	d, err := f.Source.Receive(ctx)
	if err == nil {
		f.delivery = d
	}
	return d, err
}

// handleOne gives the next delivery to [ack.Once], and reports whether the handler has run. If there
// was no delivery, or it was given back for lack of a key, it returns the error that has ended the consumer.
func (q *queue) handleOne(s ack.Source, db *memory.Store) (handled bool, err error) {
	ctx, cancel := context.WithTimeout(q.Context(), receiveTimeout)
	defer cancel()
	first := &firstDelivery{Source: s}
	err = ack.Once(ctx, first, db, handlerName, func(context.Context, *memory.Tx, ack.Message) (bool, error) {
		handled = true
		return true, nil
	}, ack.Options{Logger: slog.New(slog.DiscardHandler)})
	if first.delivery == nil || errors.Is(err, countersign.ErrMalformed) {
		return false, err
	}
	return handled, nil
}

// omitKey accepts a source that makes up a key, one whose message becomes a dead letter that can be replayed, and one
// that ends and leaves the message at the broker.
func omitKey(q *queue) {
	q.needs("PublishWithoutKey", q.PublishWithoutKey != nil)
	db := memory.New()
	for sent := 1; sent <= 2; sent++ { // equal payloads are two messages
		q.must("publish", q.PublishWithoutKey(q.Context(), []byte("payload")))
		handled, err := q.handleOne(q.source, db)
		if errors.Is(err, countersign.ErrMalformed) {
			q.expectRefusedAgain(db)
			return
		}
		if err != nil {
			q.Fatalf("a message without a key was not handled, and the source has not refused it: %v", err)
		}
		if !handled && q.countReplayable(db) != sent {
			q.failOrRepeat("a message without a key was delivered, but not handled")
		}
	}
}

// countReplayable returns how many letters of messages without a key the source can decode.
func (q *queue) countReplayable(db *memory.Store) (count int) {
	q.Helper()
	source, ok := q.source.(ack.ReplaySource)
	if !ok {
		return 0
	}
	page, err := ops.List(q.Context(), db, ops.Filter{Kind: countersign.DeliverySubject, State: "dead_letter"})
	q.must("list the dead letters", err)
	for _, item := range page.Items {
		letters, err := ops.ReadDeadLetters(q.Context(), db, item.Subject)
		q.must("read the dead letters", err)
		for _, letter := range letters {
			e := envelopeOf(letter)
			e.NeedsKey, e.ID, e.PublishedAt = true, letter.Delivery, letter.PublishedAt
			if _, err := source.DecodeLetter(e); err == nil {
				count++
			}
		}
	}
	return count
}

func (q *queue) expectRefusedAgain(db *memory.Store) {
	q.Helper()
	q.stop(q.source)
	if _, err := q.handleOne(q.Source(), db); !errors.Is(err, countersign.ErrMalformed) {
		q.Errorf("a message without a key was refused, and the next consumer did not find it: %v", err)
	}
}

// skipIfKeyless skips a case about made-up keys if the source has refused a message without one.
func (q *queue) skipIfKeyless(err error) {
	q.Helper()
	if errors.Is(err, countersign.ErrMalformed) {
		q.Skipf("not run, because the source makes up no keys: %v", err)
	}
}

func receiveOddPayloads(q *queue) {
	q.needs("PublishWithoutKey", q.PublishWithoutKey != nil)
	db := memory.New()
	for _, payload := range oddPayloads() {
		if !q.publishForeign(payload) {
			continue
		}
		source := &firstDelivery{Source: q.source}
		handled, err := q.handleOne(source, db)
		q.skipIfKeyless(err)
		q.must(fmt.Sprintf("receive %.20q", payload), err)
		if got := source.delivery.Message().Payload; !handled || !bytes.Equal(got, payload) {
			q.failOrRepeat("%.40q has arrived as %.40q, handled: %t", payload, got, handled)
		}
	}
}

func recreateQueue(q *queue) {
	q.needs("PublishWithoutKey", q.PublishWithoutKey != nil)
	q.needs("Recreate", q.Recreate != nil)
	db := memory.New()
	for i, payload := range []string{"same", "same", "other"} {
		q.must("publish", q.PublishWithoutKey(q.Context(), []byte(payload)))
		source := &firstDelivery{Source: q.Source()}
		handled, err := q.handleOne(source, db)
		q.skipIfKeyless(err)
		if err != nil {
			q.Fatalf("the message of queue %d was not handled: %v", i+1, err)
		}
		if !handled { // the payload shows whether the broker has kept a message of the deleted queue
			m := source.delivery.Message()
			q.Fatalf("the message %q of queue %d was not handled: got the key %q and the payload %q", payload, i+1, m.Key, m.Payload)
		}
		q.stop(source.Source)
		q.must("create the queue again", q.Recreate(q.Context()))
	}
}

func keepSchemaVersion(q *queue) {
	q.needs("PublishWithVersion", q.PublishWithVersion != nil)
	const version = 7
	q.must("publish", q.PublishWithVersion(q.Context(), "a", []byte("payload of a"), version))
	d := q.receiveKey(q.source, "a")
	if got := d.Message().SchemaVersion; got != version {
		q.Errorf("got the schema version %d, want %d", got, version)
	}
	q.ack(d)
}

func markLastDelivery(q *queue) {
	q.needs("LimitDeliveries", q.LimitDeliveries != nil)
	const limit = 2
	q.must("limit deliveries", q.LimitDeliveries(q.Context(), limit))
	source, ok := q.Source().(ack.LimitedSource)
	if !ok {
		q.Fatalf("want an ack.LimitedSource")
	}
	q.publish("a")
	for n := 1; n <= limit; n++ {
		d := q.receiveKey(source, "a")
		switch got := source.DeliveryLimit(); got {
		case limit:
		case ack.UnknownLimit:
			q.Skip("not run, because the source can't read the limit")
		default:
			q.Fatalf("got the DeliveryLimit %d, want %d", got, limit)
		}
		if last := d.Message().LastDelivery; last != (n == limit) {
			q.failOrRepeat("delivery %d of %d has LastDelivery %t", n, limit, last)
		}
		if err := d.Nack(q.Context(), "on purpose", 0); err != nil {
			q.failOrRepeat("give back: %v", err)
		}
	}
}

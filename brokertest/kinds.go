package brokertest

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/relay"
)

// The cases of this file test the fields by which a handler tells messages apart: Kind, Subject, Headers and OrderKey.

// newSent returns the publication that a relay makes of a [relay.Message].
func newSent(kind, key string) relay.Publication {
	pub := newPublication(relay.OwnerOfKey(key), []byte("sent"))
	if key == "" {
		pub.Owner = reserved.OwnerOfMessage(pub.ID)
	}
	pub.Effect.Kind = kind
	return pub
}

// awaitMessage returns the first message of an inbox that has the key.
func (q *queue) awaitMessage(in *inbox, key string) ack.Message {
	q.Helper()
	var m ack.Message
	found := eventually(func() bool {
		in.mu.Lock()
		defer in.mu.Unlock()
		at := slices.IndexFunc(in.messages, func(m ack.Message) bool { return m.Key == key })
		if at >= 0 {
			m = in.messages[at]
		}
		return at >= 0
	})
	if !found {
		q.Fatalf("the message with the key %q has not arrived", key)
	}
	return m
}

// needsDescription skips the case for a source that was written without these fields. Its harness is as old, so only a message
// can tell. It publishes one of the kind that the other cases use, which such a harness is known to route.
func (q *queue) needsDescription(in *inbox, publisher relay.Publisher) {
	q.Helper()
	if q.DescribesMessages || q.PublishWithHeaders != nil {
		return
	}
	probe := newPublication("owner", []byte("probe"))
	q.must("publish", q.send(publisher, probe, receiveTimeout))
	if q.awaitMessage(in, probe.ID).Headers.Get(relay.HeaderKind) == "" {
		q.Skip("not run, because Harness.DescribesMessages is false: let the source set Kind, Subject, Headers and OrderKey, and set that")
	}
}

func (q *queue) expectKindAndKey(m ack.Message, pub relay.Publication) {
	q.Helper()
	if m.Kind != pub.Effect.Kind {
		q.Errorf("the message has the Kind %.60q, want %.60q", m.Kind, pub.Effect.Kind)
	}
	if m.OrderKey != pub.Key() {
		q.Errorf("the message has the OrderKey %.60q, want %.60q", m.OrderKey, pub.Key())
	}
}

// keepKindAndKey sends several kinds through one queue. The handler fails once, so that it also sees a second attempt.
func keepKindAndKey(q *queue) {
	q.needs("Publisher", q.Publisher != nil)
	retried := newSent("orders.retried", "") // with a key, it would not go back to the broker
	var hasFailed atomic.Bool
	in := &inbox{}
	q.consumeWith(q.source, newDatabase(), 0, func(_ context.Context, m ack.Message) error {
		if m.Key == retried.ID && !hasFailed.Swap(true) {
			return errors.New("on purpose")
		}
		in.add(m)
		return nil
	})
	publisher := q.Publisher()
	q.needsDescription(in, publisher)
	publications := []relay.Publication{
		newSent("orders.placed", "order-42"),
		newSent("orders.cancelled", "order-42"),
		newSent("mail", ""),
		newSent(" a kind\r\nof two lines, «Zoë» 100%", " a key\r\nof two lines, «Zoë» 100% \x01 "),
		newSent("50%25", "a+b%20c"),
		newSent(strings.Repeat("k", 100), strings.Repeat("é", relay.MaxKeyBytes/2)),
		newPublication("an owner", []byte("its effect")),
		retried,
	}
	for _, pub := range publications {
		q.must("publish", q.send(publisher, pub, receiveTimeout))
	}
	for _, pub := range publications {
		m := q.awaitMessage(in, pub.ID)
		q.expectKindAndKey(m, pub)
		q.expectSubject(m)
	}
}

func keepKindOfDeadLetter(q *queue) {
	q.needs("Publisher", q.Publisher != nil)
	q.needs("DeadLetters", q.DeadLetters != nil)
	pub := newSent("orders.placed", "order 42")
	destination := q.DeadLetters()
	in := q.openInboxOf(q.source, q.databaseWithAnswer(pub.ID))
	publisher := q.Publisher()
	q.needsDescription(in, publisher)
	deadLetters := q.openInboxOf(destination, newDatabase())
	q.must("publish", q.send(publisher, pub, receiveTimeout))
	q.expectKindAndKey(q.awaitMessage(deadLetters, pub.ID), pub)
}

func showForeignHeaders(q *queue) {
	q.needs("PublishWithHeaders", q.PublishWithHeaders != nil)
	in := q.openInbox()
	headers := map[string]string{"Event-Type": "order.placed", "tenant": "«Zoë», 100%"}
	q.must("publish", q.PublishWithHeaders(q.Context(), "a", payloadOf("a"), headers))
	m := q.awaitMessage(in, "a")
	for name, want := range headers {
		if got := m.Headers.Values(name); !slices.Equal(got, []string{want}) {
			q.Errorf("the message has the header %s with the values %q, want %q", name, got, want)
		}
	}
	q.expectSubject(m)
	if m.Kind != m.Subject {
		q.Errorf("the message names no kind, and has the Kind %q instead of its Subject %q", m.Kind, m.Subject)
	}

	q.must("publish", q.PublishWithHeaders(q.Context(), "b", payloadOf("b"), map[string]string{relay.HeaderKind: "order.paid"}))
	if m := q.awaitMessage(in, "b"); m.Kind != "order.paid" {
		q.Errorf("the message has the Kind %q, want that of its header %s", m.Kind, relay.HeaderKind)
	}
}

func (q *queue) expectSubject(m ack.Message) {
	q.Helper()
	if q.Subject != "" && m.Subject != q.Subject {
		q.Errorf("the message has the Subject %q, want %q", m.Subject, q.Subject)
	}
}

package brokertest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	"github.com/countersign/countersign/relay"
)

const (
	fakeMaxBytes = 1000
	fakeSubject  = "orders"
)

var errDown = errors.New("the broker is down")

// A fakeBroker is a queue in memory with a source that prefetches, and a publisher. They are correct unless it has a fault.
type fakeBroker struct {
	fault       string
	lease       time.Duration // 0 is for ever
	deadLetters *fakeBroker

	mu          sync.Mutex
	messages    []*fakeMessage
	position    int
	incarnation int // counts how often the queue was created again
	restarts    int
	limit       int
	isDown      bool
	isClosed    bool
}

type fakeMessage struct {
	ack.Message
	hiddenUntil time.Time
	holder      *fakeSource
}

func fakeHarness(fault string, lease time.Duration) Harness {
	return Harness{Lease: lease, OrdersKeys: true, DescribesMessages: true, Idle: time.Minute, Broker: "a queue in memory", New: func(*testing.T) Queue {
		b := &fakeBroker{fault: fault, lease: lease, deadLetters: &fakeBroker{}}
		return Queue{
			Publish:           func(_ context.Context, key string, payload []byte) error { return b.add(key, payload, 0) },
			PublishWithoutKey: func(_ context.Context, payload []byte) error { return b.add("", payload, 0) },
			PublishWithVersion: func(_ context.Context, key string, payload []byte, version uint32) error {
				return b.add(key, payload, version)
			},
			PublishWithHeaders: func(_ context.Context, key string, payload []byte, headers map[string]string) error {
				return b.addMessage(ack.Message{Key: key, Payload: payload, Headers: broker.EnvelopeHeaders(maps.All(headers))})
			},
			Subject:                  fakeSubject,
			Source:                   b.source,
			SourceWithoutDeadLetters: b.source,
			Recreate: func(context.Context) error {
				return b.change(func() {
					b.messages = nil
					b.position = 0
					b.incarnation++
				})
			},
			LimitDeliveries: func(_ context.Context, limit int) error { return b.change(func() { b.limit = limit }) },
			Close:           func(context.Context) error { return b.change(func() { b.isClosed = true }) },
			Backlog: func(context.Context) (n int, err error) {
				err = b.change(func() { n = len(b.messages) })
				return n, err
			},
			Restart:           b.restart,
			DeadLetters:       b.deadLetters.source,
			BreakDeadLetters:  func(context.Context) error { return b.deadLetters.change(func() { b.deadLetters.isDown = true }) },
			Publisher:         func() relay.Publisher { return relay.PublisherFunc(b.publish) },
			UnroutedPublisher: func() relay.Publisher { return relay.PublisherFunc(b.publishUnrouted) },
			MaxBytes:          fakeMaxBytes,
		}
	}}
}

// change calls f under the lock, unless the broker can't be reached.
func (b *fakeBroker) change(f func()) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.isDown {
		return errDown
	}
	if b.isClosed {
		return countersign.ErrClosed
	}
	f()
	return nil
}

func (b *fakeBroker) add(key string, payload []byte, version uint32) error {
	return b.addMessage(ack.Message{Key: key, Payload: payload, SchemaVersion: version})
}

func (b *fakeBroker) addMessage(m ack.Message) error {
	time.Sleep(time.Millisecond) // no two messages have one timestamp
	return b.change(func() {
		b.position++
		m.ID = fmt.Sprint(b.position)
		m.PublishedAt = time.Now()
		b.messages = append(b.messages, &fakeMessage{Message: m})
		if b.fault == "newest first" {
			slices.Reverse(b.messages)
		}
	})
}

func (b *fakeBroker) restart(_ context.Context, whileDown func()) error {
	err := b.change(func() { b.isDown = true })
	whileDown()
	b.mu.Lock()
	defer b.mu.Unlock()
	b.isDown = false
	b.restarts++
	for _, m := range b.messages {
		m.hiddenUntil = time.Time{}
	}
	return err
}

func (b *fakeBroker) publish(_ context.Context, p relay.Publication) error {
	payload := p.Effect.Payload
	switch {
	case len(payload.Bytes) > fakeMaxBytes && b.fault == "size limit is retried":
		return errors.New("too large")
	case len(payload.Bytes) > fakeMaxBytes:
		return broker.TooLarge(len(payload.Bytes), fakeMaxBytes, nil)
	case b.fault == "publisher needs a key" && p.Key() == "":
		return relay.Never(errors.New("no key"))
	case b.fault == "publisher sends text":
		payload.Bytes = bytes.ToValidUTF8(payload.Bytes, []byte("?"))
	case b.fault == "publisher overtakes" && string(payload.Bytes) == "0":
		time.AfterFunc(time.Second, func() { _ = b.add(p.ID, payload.Bytes, payload.SchemaVersion) })
		return nil
	}
	headers := ack.Headers{{Name: relay.HeaderKind, Value: []byte(p.Effect.Kind)}}
	err := b.addMessage(ack.Message{Key: p.ID, OrderKey: p.Key(), Headers: headers, Payload: payload.Bytes, SchemaVersion: payload.SchemaVersion})
	switch b.fault {
	case "publisher does not wait":
		return nil
	case "publisher parks all failures":
		return relay.Never(err)
	case "publisher rejects all failures":
		return relay.Rejected(err)
	}
	return err
}

func (b *fakeBroker) publishUnrouted(context.Context, relay.Publication) error {
	if b.fault == "publisher does not wait" {
		return nil
	}
	return errors.New("no such queue")
}

type fakeSource struct {
	*fakeBroker
	createdIn  int // the incarnation of the queue
	restartsAt int

	// These are guarded by the broker's lock.
	buffer     []*fakeDelivery
	late       []*fakeMessage // acknowledgments that are not sent
	hasStarted bool
	wasFlushed bool
}

func (b *fakeBroker) source() ack.Source {
	b.mu.Lock()
	defer b.mu.Unlock()
	return &fakeSource{fakeBroker: b, createdIn: b.incarnation, restartsAt: b.restarts}
}

func (*fakeSource) Confirms() bool { return true }

func (s *fakeSource) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	m := broker.ReadEnvelope(e, e.Subject)
	switch s.fault {
	case "no key is made up":
		return m, errors.New("a letter needs a key")
	case "letter is not decoded":
		m.Payload = bytes.ToValidUTF8(m.Payload, nil)
	case "letter loses its headers":
		m.Headers = nil
	}
	return m, nil
}

func (s *fakeSource) DeliveryLimit() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fault == "limit is hidden" {
		return 0
	}
	return s.limit
}

func (s *fakeSource) Receive(ctx context.Context) (ack.Delivery, error) {
	for began := time.Now(); ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		var d *fakeDelivery
		var refused error
		err := s.change(func() { d, refused = s.take() })
		switch {
		case refused != nil:
			return nil, refused
		case d != nil:
			return d, nil
		case errors.Is(err, errDown) && s.fault == "outage is the end":
			return nil, countersign.ErrClosed
		case errors.Is(err, countersign.ErrClosed) && (s.fault == "closed client is idle" || s.fault == "late close is idle" && s.hasStarted):
		case err != nil:
			return nil, err
		case s.fault == "idle is an error" && time.Since(began) > 30*time.Second:
			return nil, errors.New("no heartbeat")
		}
	}
	if s.fault == "stop is no error" {
		return nil, nil
	}
	return nil, ctx.Err()
}

// take returns the next delivery, if there is one.
func (s *fakeSource) take() (*fakeDelivery, error) {
	switch {
	case s.createdIn != s.incarnation && s.fault == "deleted queue is idle",
		s.restartsAt != s.restarts && s.fault == "no reconnect",
		s.wasFlushed && s.fault == "stop is for ever":
		return nil, nil
	case s.createdIn != s.incarnation:
		return nil, countersign.ErrClosed
	}
	s.hasStarted = true
	if len(s.buffer) == 0 {
		s.fetch()
	}
	if len(s.buffer) == 0 {
		return nil, nil
	}
	d := s.buffer[0]
	s.buffer = s.buffer[1:]
	if d.message.Key == "" && s.fault == "message without a key is refused and dropped" {
		s.remove(d.stored)
		return nil, &countersign.MalformedError{Field: "key", Reason: "is empty"}
	}
	return d, nil
}

// fetch fills the buffer. Without a lease it fetches ahead.
func (s *fakeSource) fetch() {
	for _, m := range slices.Clone(s.messages) {
		switch {
		case s.lease > 0 && len(s.buffer) > 0:
			return
		case time.Now().Before(m.hiddenUntil):
		case s.limit > 0 && m.ReceiveCount >= s.limit, m.ReceiveCount > 0 && s.fault == "no second delivery":
			s.remove(m)
		default:
			m.ReceiveCount++
			m.holder = s
			s.hide(m)
			s.buffer = append(s.buffer, &fakeDelivery{source: s, stored: m, message: s.read(m)})
		}
	}
}

func (s *fakeSource) hide(m *fakeMessage) {
	m.hiddenUntil = time.Now().Add(s.lease)
	if s.lease == 0 {
		m.hiddenUntil = time.Now().AddDate(1, 0, 0)
	}
}

func (s *fakeSource) remove(m *fakeMessage) {
	s.messages = slices.DeleteFunc(s.messages, func(other *fakeMessage) bool { return other == m })
}

func (s *fakeSource) read(stored *fakeMessage) ack.Message {
	m := stored.Message
	m.LastDelivery = m.ReceiveCount == s.limit && s.fault != "limit is hidden"
	if s.lease > 0 && s.fault != "no deadline" {
		m.Deadline = stored.hiddenUntil
	}
	switch {
	case m.Key != "", s.fault == "no key is made up", s.fault == "message without a key is refused and dropped":
	case s.fault == "payload is the key":
		m.Key = fmt.Sprintf("%x", m.Payload)
	default:
		m.Key = m.ID
		m.IDIsPosition = s.fault != "position is unique"
	}
	m.Subject = fakeSubject
	m.Kind = cmp.Or(m.Headers.Get(relay.HeaderKind), m.Subject)
	switch s.fault {
	case "nothing is described":
		m.Kind = ""
		m.Subject = ""
		m.Headers = nil
	case "subject is the kind":
		m.Kind = m.Subject
	case "subject is lost":
		m.Subject = ""
	case "headers are lost":
		m.Headers = nil
	case "order key is trimmed":
		m.OrderKey = strings.TrimSpace(m.OrderKey)
	case "only the first delivery has a kind":
		if m.ReceiveCount > 1 {
			m.Kind = ""
		}
	case "payload is trimmed":
		m.Payload = bytes.TrimSpace(m.Payload)
	case "version is lost":
		m.SchemaVersion = 0
	case "order key is lost", "deliveries are counted for the whole queue":
		m.OrderKey = ""
	case "destination is claimed":
		m.Keeper = ack.KeptByBroker
	}
	return m
}

func (s *fakeSource) StopFetching(context.Context) (fetched []ack.Delivery, err error) {
	err = s.change(func() {
		for _, d := range s.buffer {
			if s.fault == "prefetched messages are dropped" {
				s.remove(d.stored)
			}
			fetched = append(fetched, d)
		}
		s.buffer = nil
	})
	if s.fault == "prefetched messages are kept" {
		return nil, err
	}
	return fetched, err
}

func (s *fakeSource) Flush(context.Context) error {
	return s.change(func() {
		s.wasFlushed = true
		for _, m := range slices.Clone(s.messages) {
			switch {
			case m.holder != s, s.fault == "prefetched messages are kept", slices.Contains(s.late, m):
			case s.fault == "stop commits all that was received":
				s.remove(m)
			case s.lease == 0:
				m.hiddenUntil = time.Time{}
			}
		}
	})
}

type fakeDelivery struct {
	source  *fakeSource
	stored  *fakeMessage
	message ack.Message
}

func (d *fakeDelivery) Message() ack.Message { return d.message }

func (d *fakeDelivery) Ack(context.Context) (bool, error) {
	s := d.source
	err := s.change(func() {
		switch s.fault {
		case "acknowledgments are not sent":
			s.late = append(s.late, d.stored)
		case "acknowledgment covers all before it":
			s.messages = s.messages[slices.Index(s.messages, d.stored)+1:]
		default:
			s.remove(d.stored)
		}
	})
	return err == nil, err
}

func (d *fakeDelivery) Nack(_ context.Context, _ string, delay time.Duration) error {
	if d.source.fault == "no delay" {
		delay = 0
	}
	return d.source.change(func() {
		d.stored.hiddenUntil = time.Now().Add(delay)
		d.stored.holder = nil
		if d.source.fault == "deliveries are counted for the whole queue" {
			d.source.limit = 1
		}
	})
}

func (d *fakeDelivery) Extend(context.Context) error {
	if d.source.fault == "no extension" {
		return nil
	}
	return d.source.change(func() { d.source.hide(d.stored) })
}

func (d *fakeDelivery) Reject(ctx context.Context, reason string) error {
	m := d.message
	var err error
	switch d.source.fault {
	case "rejected messages come again":
		return d.Nack(ctx, reason, 0)
	case "rejected messages are dropped":
	case "dead letter loses its headers":
		err = d.source.deadLetters.add("", m.Payload, 0)
	case "dead letter is text":
		err = d.source.deadLetters.add(m.Key, bytes.ToValidUTF8(m.Payload, nil), m.SchemaVersion)
	case "dead letter loses its kind":
		err = d.source.deadLetters.add(m.Key, m.Payload, m.SchemaVersion)
	default:
		err = d.source.deadLetters.addMessage(ack.Message{Key: m.Key, OrderKey: m.OrderKey, Headers: m.Headers, Payload: m.Payload, SchemaVersion: m.SchemaVersion})
	}
	if err != nil && d.source.fault != "acknowledged before its dead letter" {
		return errors.Join(err, d.Nack(ctx, reason, time.Second))
	}
	_, failed := d.Ack(ctx)
	return errors.Join(err, failed)
}

package watermill

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	"github.com/countersign/countersign/internal/timer"
)

// SourceOptions are the options of [Source]. The zero value is useful.
type SourceOptions struct {
	// Topic is the topic that you have subscribed to. Handlers get it as [ack.Message].Subject, and as the Kind of a message that names
	// none. It is optional, but Watermill's messages don't know their topic.
	Topic string

	// Key returns what identifies the message for its sender. Nil takes the message's UUID, which messages of other
	// clients than Watermill usually lack.
	//
	// If Key returns "", the message becomes a dead letter, whose replay calls Key again. With DropRejected, it stays
	// at the broker instead, and the consumer ends with a [*countersign.MalformedError].
	Key func(msg *message.Message) string
	// OrderKey returns the [ack.Message].OrderKey of a message, or "" if it needs no order. Nil takes the key or the owner with
	// which a relay has published it.
	OrderKey func(msg *message.Message) string
	// PublishedAt returns when the message was published. Nil: nobody knows, so a gate keeps its records for ever.
	PublishedAt func(msg *message.Message) time.Time

	// DropRejected keeps the bodies of messages out of the consumer's store, so a rejected message is lost. Without it,
	// the store keeps such a message as a dead letter.
	DropRejected bool
}

// Source returns the messages that Watermill's Subscribe returns, for [ack.Gate.Run] and [ack.Once].
//
//   - Watermill doesn't say whether the broker has confirmed an acknowledgment, so [ack.Contract].Confirms must be false. The
//     records stay in the state acknowledgment_pending, and a message that comes again is acknowledged without a second effect.
//   - It can't reject a message. A rejected one is acknowledged, after the store has got it. In a loop of your own,
//     Reject fails and gives the message back, unless [SourceOptions].DropRejected is set.
//   - A handler gets the metadata as [ack.Message].Headers.
//   - The schema version is that of [MetadataSchemaVersion], or 0.
//   - Many of its subscribers deliver the next message only after the answer to the one before, and none can be asked to wait
//     longer. So [ack.Once] lets the delay after a failure grow only to ten seconds, unless the message has an
//     order key.
//   - The broker may limit deliveries, so a message is held while the database is away: see [ack.LimitedSource].
func Source(messages <-chan *message.Message, o SourceOptions) ack.Source {
	if messages == nil {
		return nil
	}
	return &source{messages: messages, o: o, open: map[*message.Message]*timer.Timer{}}
}

type source struct {
	messages <-chan *message.Message
	o        SourceOptions

	mu sync.Mutex
	// open has the messages to which the subscriber has no answer yet. Those that wait for the delay of a Nack have a timer.
	open map[*message.Message]*timer.Timer
}

var (
	_ ack.LimitedSource  = (*source)(nil)
	_ ack.BufferedSource = (*source)(nil)
)

const module = "watermill"

func (*source) DeliveryLimit() int { return ack.UnknownLimit }

// StopFetching has nothing to do: what the subscriber has fetched goes back when you close it.
func (*source) StopFetching(context.Context) ([]ack.Delivery, error) { return nil, nil }

func (s *source) Flush(context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for msg, delay := range s.open {
		if delay != nil {
			delay.Stop()
		}
		msg.Nack()
	}
	clear(s.open)
	return nil
}

func (s *source) remember(msg *message.Message) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open[msg] = nil
}

func (s *source) forget(msg *message.Message) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, msg)
}

// nackAfter gives a message back after a delay. Watermill itself has no delays.
func (s *source) nackAfter(msg *message.Message, delay time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open[msg] = timer.AfterFunc(delay, func() {
		s.forget(msg)
		msg.Nack()
	})
}

func (*source) Confirms() bool { return false }

var errChannelClosed = errors.New("the channel of Subscribe is closed: keep the subscriber and its context open until the consumer has ended")

func (s *source) Receive(ctx context.Context) (ack.Delivery, error) {
	select {
	case msg, open := <-s.messages:
		if !open {
			return nil, broker.Closed(module, errChannelClosed)
		}
		return s.delivery(msg, broker.HasStore(ctx))
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (s *source) delivery(msg *message.Message, hasStore bool) (ack.Delivery, error) {
	key := s.keyOf(msg)
	if key == "" && !hasStore { // a loop of the user's might handle it under the empty key
		msg.Nack()
		return nil, &countersign.MalformedError{Field: "message's key", Reason: "is empty: set watermill.SourceOptions.Key to a function that finds a key in every message"}
	}
	m := ack.Message{ID: cmp.Or(msg.UUID, key), Key: key, Payload: bytes.Clone(msg.Payload)} // a dead letter needs the original
	if m.ID == "" {
		m.ID = noUUIDPrefix + rand.Text()
	}
	m.Keeper = broker.Keeper(false, s.o.DropRejected)
	m.KeyIsCustom = s.o.Key != nil
	if m.KeyIsCustom && hasStore { // a loop of the user's may compare whole messages
		m.DefaultKey = defaultKey(msg)
	}
	m.WasDeadLetter = broker.HasReason(maps.All(msg.Metadata))
	if s.o.OrderKey != nil {
		m.OrderKey = s.o.OrderKey(msg)
	} else {
		m.OrderKey = broker.ReadOrderKey(maps.All(msg.Metadata))
	}
	m.Kind = cmp.Or(broker.ReadKind(maps.All(msg.Metadata)), s.o.Topic)
	m.Subject = s.o.Topic
	m.Headers = broker.EnvelopeHeaders(maps.All(msg.Metadata))
	m.Traceparent = findMetadata(msg, metadataTraceparent)
	m.Tracestate = findMetadata(msg, metadataTracestate)
	if version, err := strconv.ParseUint(msg.Metadata.Get(MetadataSchemaVersion), 10, 32); err == nil {
		m.SchemaVersion = uint32(version)
	}
	if s.o.PublishedAt != nil {
		m.PublishedAt = s.o.PublishedAt(msg)
	}
	s.remember(msg)
	return &delivery{source: s, msg: msg, m: m}, nil
}

// The metadata of a dead letter that an older release has published to a topic. A source reads them if it returns.
const (
	MetadataID       = "Countersign-Id" // the key that its message had
	MetadataReason   = "Countersign-Reason"
	MetadataSenderID = "Countersign-Sender-Id" // the UUID that its message had, if that was not the key
)

// keyOf returns the key of a message, or "" if it has none.
//
// A dead letter that an older release has published keeps its key if it returns with its [MetadataID] as the UUID. The
// option Key is first called on a copy whose UUID is the letter's [MetadataSenderID]. If the result is not MetadataID,
// Key is called on the unchanged letter. See [broker.KeyOfLetter].
func (s *source) keyOf(msg *message.Message) string {
	if s.o.Key == nil {
		return defaultKey(msg)
	}
	// A letter's random UUID can't be told from an operator's new one. So the sender's id is restored only if the
	// operator has set the UUID to the letter's key.
	senderID := msg.Metadata.Get(MetadataSenderID)
	letterKey := msg.Metadata.Get(MetadataID)
	if senderID == "" || msg.UUID != letterKey {
		return s.o.Key(msg)
	}
	asSent := msg.CopyWithContext()
	asSent.UUID = senderID
	return broker.KeyOfLetter(s.o.Key, msg, asSent, letterKey)
}

// defaultKey returns the UUID of a message. For a dead letter, it returns the key that its message had.
func defaultKey(msg *message.Message) string {
	if msg.Metadata.Get(MetadataReason) == "" {
		return msg.UUID
	}
	return cmp.Or(msg.Metadata.Get(MetadataID), msg.UUID)
}

// findMetadata ignores the case of the name, which some senders and transports change. The name in lower case goes first.
func findMetadata(msg *message.Message, name string) string {
	if value := msg.Metadata.Get(name); value != "" {
		return value
	}
	for other, value := range msg.Metadata {
		if strings.EqualFold(other, name) {
			return value
		}
	}
	return ""
}

type delivery struct {
	source *source
	msg    *message.Message
	m      ack.Message
}

var errAnswered = errors.New("watermill: the message was answered before")

func (d *delivery) Message() ack.Message { return d.m }

func (d *delivery) Envelope() ack.Envelope {
	return ack.Envelope{Subject: d.m.Subject, Headers: broker.EnvelopeHeaders(maps.All(d.msg.Metadata)), Body: d.msg.Payload}
}

func (d *delivery) Ack(context.Context) (bool, error) {
	d.source.forget(d.msg)
	if !d.msg.Ack() {
		return false, errAnswered
	}
	return false, nil
}

// Nack returns at once, and gives the message back after the delay.
func (d *delivery) Nack(_ context.Context, _ string, delay time.Duration) error {
	d.source.nackAfter(d.msg, delay)
	return nil
}

// Extend can only tell whether the subscriber still waits: it ends the message's context when it gives up.
func (d *delivery) Extend(context.Context) error {
	if d.msg.Context().Err() != nil {
		return broker.Lapsed(module)
	}
	return nil
}

func (d *delivery) Reject(ctx context.Context, _ string) error {
	if err := broker.CheckKept(ctx, d.m.Keeper); err != nil {
		d.source.nackAfter(d.msg, ack.FirstRetry)
		return err
	}
	_, err := d.Ack(ctx)
	return err
}

var _ ack.ReplaySource = (*source)(nil)

// noUUIDPrefix begins the random id of a message that has neither a UUID nor a key.
const noUUIDPrefix = "no-uuid/"

// DecodeLetter implements [ack.ReplaySource].
func (s *source) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	m := broker.ReadEnvelope(e, e.Subject)
	m.KeyIsCustom = s.o.Key != nil
	if e.NeedsKey {
		m.Key = s.keyOf(messageOfLetter(e))
	}
	return m, nil
}

func messageOfLetter(e ack.Envelope) *message.Message {
	msg := message.NewMessage(e.ID, bytes.Clone(e.Body))
	if strings.HasPrefix(e.ID, noUUIDPrefix) {
		msg.UUID = ""
	}
	for _, h := range e.Headers {
		msg.Metadata.Set(h.Name, string(h.Value))
	}
	return msg
}

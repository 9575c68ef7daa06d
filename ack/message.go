package ack

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack/internal/keys"
	"github.com/countersign/countersign/internal/deadletter"
)

// A Message is what a broker has delivered.
type Message struct {
	ID            string // of the delivery or of the message, as the broker says; it must not be empty
	Key           string // identifies what the sender asks for. It is the same if the sender sends the message again
	Payload       []byte
	SchemaVersion uint32
	ReceiveCount  int       // 1 for the first delivery; 0 if the broker doesn't count
	PublishedAt   time.Time // zero if the broker doesn't say; a gate then keeps the record for ever
	Deadline      time.Time // when the broker gives the message to somebody else; zero if it doesn't say

	// IDIsPosition says that ID is a position that the broker can give to another message later, as after a stream was created again.
	// If Key equals such an ID, and the record of that key has another PublishedAt, the message is a new one. Its record and its
	// handler then get the key with "@" and PublishedAt, in Unix microseconds, at its end.
	IDIsPosition bool
	// LastDelivery says that the broker won't deliver the message again, whatever the answer. A [Gate] and [Once] then hold it and
	// try again themselves: see [LimitedSource].
	LastDelivery bool
	// ExpiresAt is when the broker's retention deletes the message; zero if the source can't tell. If the message still fails shortly
	// before that, it is listed as [Exhausted] and rejected. In a last delivery of SQS, it is at most 12 hours away,
	// because no consumer can hold the message for longer.
	ExpiresAt time.Time
	// KeyIsCustom says that a function of the user has chosen Key, such as the option Key of a source.
	KeyIsCustom bool
	// DefaultKey is the Key that the message would have without that function. A source can leave it empty if that is
	// the header Countersign-Id, or else the ID. A message that has a record under its default key, from before the
	// function was added, keeps that record and that key. A process without the function can't do the reverse, so it
	// handles a message again that another process has begun under the new key.
	DefaultKey string
	// WasDeadLetter says that the broker marks the message as a dead letter, or as a former one. Its Subject can then
	// differ from the first one. The headers x-death and Countersign-Reason have the same meaning.
	WasDeadLetter bool
	// Keeper says who keeps the body if the message is rejected or exhausted. By default, the store does.
	Keeper Keeper

	// Kind tells kinds of messages apart, in the same way on every broker. It is the Kind that was given to relay.Send, also where
	// all kinds share one queue or topic. A message of another sender has the value of its header Countersign-Kind, or else its Subject.
	//
	// A message with a known Key, the same Payload and another Kind is a [Conflict]. It is a repetition instead if
	// either of the two has no Kind, KeyIsCustom or WasDeadLetter.
	Kind string
	// Subject is where the message was published: the subject of NATS, the topic of Kafka or Pub/Sub, the routing key of RabbitMQ, or
	// the name of an SQS queue.
	Subject string
	// Headers are the message's headers or attributes. Like Subject, they are no part of its identity. Each
	// call of a handler gets its own copy.
	Headers Headers

	// OrderKey is the Key that was given to relay.Send, or the key by which the broker orders the message, or empty. One consumer
	// handles the messages of an order key one at a time, in the order of their delivery. A message that fails holds up the later ones
	// until it succeeds or is rejected.
	OrderKey string
	// OrderedBySource says that the consumer leaves the order to the source and its broker, and only passes OrderKey on to the handler.
	OrderedBySource bool

	// Traceparent and Tracestate are the message's headers of W3C Trace Context, or empty. The handler continues that
	// trace if the store has a [countersign.Telemetry]. Malformed values are ignored.
	Traceparent, Tracestate string
}

// A Header is a header of a [Message], or what its broker calls an attribute or metadata. A value of another type than text or
// bytes, such as a number, is given as text.
type Header struct {
	Name  string
	Value []byte
}

// Headers are the headers of a [Message]. Names can repeat. They are in the broker's order if it has one, and otherwise sorted by name.
type Headers []Header

// Get returns the first value of a header, or "" if there is none. It ignores the case of the name, because senders and transports
// change that, but prefers a header that is spelled exactly so.
func (h Headers) Get(name string) string {
	at := slices.IndexFunc(h, func(header Header) bool { return header.Name == name })
	if at < 0 {
		at = slices.IndexFunc(h, func(header Header) bool { return strings.EqualFold(header.Name, name) })
	}
	if at < 0 {
		return ""
	}
	return string(h[at].Value)
}

// Values returns all values of a header, whatever the case of its name. The result is nil only if there is no such header, so it
// tells a missing header from an empty one.
func (h Headers) Values(name string) []string {
	var values []string
	for _, header := range h {
		if strings.EqualFold(header.Name, name) {
			values = append(values, string(header.Value))
		}
	}
	return values
}

// clone returns a copy for a handler, which may change it. The next attempt and the dead letter need what was sent.
func (h Headers) clone() Headers {
	cloned := slices.Clone(h)
	for i := range cloned {
		cloned[i].Value = bytes.Clone(cloned[i].Value)
	}
	return cloned
}

// A position in a stream identifies a message only until the stream is created again. The first message at a position
// has the position as its key, which is stored format. Later ones have a second key with the broker's timestamp.

// keyIsPosition reports whether another message can have had the key before. A source that wraps
// another one and sets a key of its own turns that off.
func (m Message) keyIsPosition() bool {
	return m.IDIsPosition && m.Key != "" && m.Key == m.ID && !m.PublishedAt.IsZero()
}

// secondKey returns the key of a message whose position another message has had before.
func (m Message) secondKey() string { return keys.Second(m.Key, m.PublishedAt) }

// The headers that the library's sources read, or add to a dead letter.
const (
	headerID       = "Countersign-Id"
	headerSenderID = "Countersign-Sender-Id"
	headerKind     = "Countersign-Kind"
	headerReason   = "Countersign-Reason"
)

func (m Message) withKey(key string) Message {
	m.Key = key
	return m
}

// formerKey returns the key that the message had before its source got the option Key. It is "" if that is the same.
func (m Message) formerKey() string {
	if !m.KeyIsCustom || m.Key == "" {
		return ""
	}
	former := cmp.Or(m.DefaultKey, m.Headers.Get(headerID), m.ID)
	if former == m.Key { // a dead letter has its key in the place of the sender's id
		former = m.Headers.Get(headerSenderID)
	}
	if former == m.Key || countersign.CheckIdentity("key", former) != nil {
		return ""
	}
	return former
}

// isReturning reports whether the message has been a dead letter.
func (m Message) isReturning() bool {
	return m.WasDeadLetter || m.Headers.Values("x-death") != nil || m.Headers.Values(headerReason) != nil
}

// A sender can give two kinds of messages one id and one payload, such as "paid" and "cancelled" of an order. But a
// retry queue can also change the subject of a single message, and with it the kind. Nobody but the operator can tell
// these cases apart, so the second message is a conflict: it neither runs nor vanishes.

const reasonOtherKind = "its key belongs to a message of another kind with the same payload: " +
	"unless it repeats that message, send it under a new key"

// kindSum returns the hash of the message's kind, or 0 if the kind says nothing about its identity. A user who chooses
// the key has said what a repetition is. A dead letter returns under any subject. A position names a single message.
func (m Message) kindSum() int64 {
	if m.KeyIsCustom || m.isReturning() || m.keyIsPosition() {
		return 0
	}
	return deadletter.SumOfKind(m.Kind)
}

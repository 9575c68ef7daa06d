package watermill

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
)

// SourceOptions are the options of [Source]. The zero value is useful.
type SourceOptions struct {
	// Key returns what identifies the message for its sender. Nil takes the message's UUID, which messages of other
	// clients than Watermill usually lack.
	Key func(msg *message.Message) string
	// PublishedAt returns when the message was published. Nil: nobody knows, so the contract must keep the evidence for ever.
	PublishedAt func(msg *message.Message) time.Time
}

// Source returns the messages that Watermill's Subscribe returns, for [ack.Gate.Run] and [ack.Once].
//
//   - Watermill doesn't say whether the broker has confirmed an acknowledgment, so [ack.Contract].Confirms must be false. The
//     records stay in the state acknowledgment_pending, and a message that comes again is acknowledged without a second effect.
//   - It can't reject a message. A rejected one is acknowledged, so set [ack.Contract].DeadLetter if you need it later.
//   - A message without a key is given back, and the consumer ends with a [*countersign.MalformedError]. Set [SourceOptions].Key.
//   - The schema version is that of [MetadataSchemaVersion], or 0.
//   - Many of its subscribers deliver the next message only after the answer to the one before, and none can be asked to wait
//     longer.
func Source(messages <-chan *message.Message, o SourceOptions) ack.Source {
	if messages == nil {
		return nil
	}
	return &source{messages, o}
}

type source struct {
	messages <-chan *message.Message
	o        SourceOptions
}

func (*source) Confirms() bool { return false }

func (s *source) Receive(ctx context.Context) (ack.Delivery, error) {
	select {
	case msg, open := <-s.messages:
		if !open {
			return nil, countersign.ErrClosed
		}
		return s.delivery(msg)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (s *source) delivery(msg *message.Message) (ack.Delivery, error) {
	key := msg.UUID
	if s.o.Key != nil {
		key = s.o.Key(msg)
	}
	if key == "" { // rejecting would acknowledge it, and probably all other messages of its sender
		msg.Nack()
		return nil, &countersign.MalformedError{Field: "message's key", Reason: "is empty: set watermill.SourceOptions.Key to a function that finds a key in every message"}
	}
	m := ack.Message{ID: cmp.Or(msg.UUID, key), Key: key, Payload: msg.Payload}
	m.Traceparent = findMetadata(msg, metadataTraceparent)
	m.Tracestate = findMetadata(msg, metadataTracestate)
	if version, err := strconv.ParseUint(msg.Metadata.Get(MetadataSchemaVersion), 10, 32); err == nil {
		m.SchemaVersion = uint32(version)
	}
	if s.o.PublishedAt != nil {
		m.PublishedAt = s.o.PublishedAt(msg)
	}
	return &delivery{msg, m}, nil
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
	msg *message.Message
	m   ack.Message
}

var errAnswered = errors.New("watermill: the message was answered before")

func (d *delivery) Message() ack.Message { return d.m }

func (d *delivery) Ack(context.Context) (bool, error) {
	if !d.msg.Ack() {
		return false, errAnswered
	}
	return false, nil
}

// Nack returns at once, and gives the message back after the delay. Watermill itself has no delays.
func (d *delivery) Nack(_ context.Context, _ string, delay time.Duration) error {
	time.AfterFunc(delay, func() { d.msg.Nack() })
	return nil
}

func (*delivery) Extend(context.Context) error { return nil }

func (d *delivery) Reject(ctx context.Context, _ string) error {
	_, err := d.Ack(ctx)
	return err
}

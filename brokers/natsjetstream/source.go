package natsjetstream

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// SourceOptions are the options of [Source]. The zero value is useful.
type SourceOptions struct {
	// Key returns what identifies the message for its sender. Nil takes the header Nats-Msg-Id, or, without it, the
	// message's position in the stream: see [ack.Message].IDIsPosition.
	Key func(msg jetstream.Msg) string
}

// Source returns the messages of a consumer, for [ack.Gate.Run] and [ack.Once]. The server confirms each acknowledgment.
// A message that is given back comes again after the delay. A rejected one never does; the server publishes an advisory about it.
//
//   - The consumer's AckPolicy must be AckExplicitPolicy, or AckAllPolicy with a MaxAckPending of 1. Otherwise Receive takes no
//     message, and returns a [*countersign.MalformedError].
//   - Its AckWait should be at least as long as the contract's lease, which is 30 seconds by default.
//   - Leave its MaxDeliver unlimited: deliveries also count while the database is away. See [ack.LimitedSource].
//
// If the connection is closed, or the consumer or its stream is deleted, the error of Receive matches [countersign.ErrClosed].
func Source(c jetstream.Consumer, o SourceOptions) ack.Source {
	if c == nil {
		return nil
	}
	return &source{consumer: c, o: o}
}

type source struct {
	consumer jetstream.Consumer
	o        SourceOptions

	refreshedAt atomic.Pointer[time.Time] // when the server was last asked about the consumer
	deletions   atomic.Uint64             // how often the consumer was found deleted
}

var _ ack.LimitedSource = (*source)(nil)

func (s *source) DeliveryLimit() int { return max(s.config().MaxDeliver, 0) }

// config returns the consumer's configuration as of the latest refresh.
func (s *source) config() jetstream.ConsumerConfig {
	if info := s.consumer.CachedInfo(); info != nil {
		return info.Config
	}
	return jetstream.ConsumerConfig{}
}

func (*source) Confirms() bool { return true }

// fetchWait is how long one request to the server waits for a message. Receive checks its context only between requests, so it can
// return a message up to a second after the context has ended. The gate handles that message, too.
const fetchWait = time.Second

// refreshEvery is how long a change of the consumer's configuration can go unnoticed.
const refreshEvery = 10 * time.Second

func (s *source) Receive(ctx context.Context) (ack.Delivery, error) {
	for ctx.Err() == nil {
		if err := s.refresh(ctx); err != nil {
			return nil, err
		}
		if err := checkAckPolicy(s.config()); err != nil {
			return nil, err
		}
		msg, err := s.consumer.Next(jetstream.FetchMaxWait(fetchWait))
		if err == nil {
			return s.delivery(msg)
		}
		if errors.Is(err, nats.ErrTimeout) { // the stream is idle, or the client is reconnecting
			continue
		}
		s.refreshedAt.Store(nil)
		if closed := s.noteEnd(err); closed != nil {
			return nil, closed
		}
		// "No responders" can mean a deleted consumer or the election of a leader.
		if closed := s.refresh(ctx); closed != nil {
			return nil, closed
		}
		return nil, err
	}
	return nil, ctx.Err()
}

// refresh asks the server about the consumer if that is due. It returns an error only if no more messages can come: a client may
// be allowed to fetch, but not to ask.
func (s *source) refresh(ctx context.Context) error {
	if at := s.refreshedAt.Load(); at != nil && time.Since(*at) < refreshEvery {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, fetchWait)
	defer cancel()
	_, err := s.consumer.Info(ctx)
	s.refreshedAt.Store(new(time.Now()))
	return s.noteEnd(err)
}

// noteEnd returns an error that matches [countersign.ErrClosed] if err says that no more messages can come, and nil otherwise.
func (s *source) noteEnd(err error) error {
	switch {
	case errors.Is(err, jetstream.ErrConsumerDeleted), errors.Is(err, jetstream.ErrConsumerNotFound), errors.Is(err, jetstream.ErrStreamNotFound):
		s.deletions.Add(1)
		return &closedError{err}
	case errors.Is(err, nats.ErrConnectionClosed), errors.Is(err, nats.ErrConnectionDraining):
		return &closedError{err}
	}
	return nil
}

// closedError matches [countersign.ErrClosed] without its text, which is about stores.
type closedError struct{ err error }

func (e *closedError) Error() string {
	return "natsjetstream: no more messages can come: " + e.err.Error()
}

func (e *closedError) Unwrap() []error { return []error{countersign.ErrClosed, e.err} }

// checkAckPolicy refuses a consumer that can forget a message without an acknowledgment of that very message.
func checkAckPolicy(c jetstream.ConsumerConfig) error {
	if c.AckPolicy == jetstream.AckExplicitPolicy || c.AckPolicy == jetstream.AckAllPolicy && c.MaxAckPending == 1 {
		return nil
	}
	return &countersign.MalformedError{
		Field:  "consumer's AckPolicy",
		Reason: fmt.Sprintf("is %s, which loses messages whose handler fails: use jetstream.AckExplicitPolicy", c.AckPolicy),
	}
}

// ackWait returns how long the server waits for the answer to a delivery. BackOff replaces AckWait.
func ackWait(c jetstream.ConsumerConfig, receiveCount int) time.Duration {
	if len(c.BackOff) == 0 {
		return c.AckWait
	}
	return c.BackOff[min(max(receiveCount, 1), len(c.BackOff))-1]
}

func (s *source) delivery(msg jetstream.Msg) (ack.Delivery, error) {
	meta, err := msg.Metadata()
	if err != nil {
		return nil, err
	}
	m := ack.Message{
		ID: fmt.Sprintf("%s/%d", meta.Stream, meta.Sequence.Stream), Payload: msg.Data(),
		ReceiveCount: int(min(meta.NumDelivered, 1<<31-1)), PublishedAt: meta.Timestamp, //nolint:gosec // it fits
	}
	if version, err := strconv.ParseUint(msg.Headers().Get(HeaderSchemaVersion), 10, 32); err == nil {
		m.SchemaVersion = uint32(version)
	}
	m.Traceparent = joinHeader(msg.Headers(), headerTraceparent)
	m.Tracestate = joinHeader(msg.Headers(), headerTracestate)
	config := s.config()
	m.LastDelivery = config.MaxDeliver > 0 && m.ReceiveCount >= config.MaxDeliver
	if wait := ackWait(config, m.ReceiveCount); wait > 0 {
		m.Deadline = time.Now().Add(wait)
	}
	switch id := msg.Headers().Get(jetstream.MsgIDHeader); {
	case s.o.Key != nil:
		m.Key = s.o.Key(msg)
	case id != "":
		m.Key = id
	default:
		m.Key = m.ID
		m.IDIsPosition = true
	}
	return &delivery{msg: msg, m: m, source: s, deletions: s.deletions.Load()}, nil
}

// joinHeader returns the values of a header with commas between them. NATS keeps the case of names, and senders that
// use a carrier for HTTP write "Traceparent". The name in lower case goes first.
func joinHeader(header nats.Header, name string) string {
	if values := header[name]; len(values) > 0 {
		return strings.Join(values, ",")
	}
	for other, values := range header {
		if strings.EqualFold(other, name) {
			return strings.Join(values, ",")
		}
	}
	return ""
}

type delivery struct {
	msg       jetstream.Msg
	m         ack.Message
	source    *source
	deletions uint64 // of the source, when the message came
}

// answer calls send, unless the consumer was found deleted since the delivery. An answer names only a stream, a consumer and
// positions, so after they were created again it would hit another message.
func (d *delivery) answer(send func() error) error {
	if d.source.deletions.Load() != d.deletions {
		return &closedError{jetstream.ErrConsumerDeleted}
	}
	return send()
}

func (d *delivery) Message() ack.Message { return d.m }

func (d *delivery) Ack(ctx context.Context) (bool, error) {
	err := d.answer(func() error { return d.msg.DoubleAck(ctx) })
	return err == nil, err
}

func (d *delivery) Nack(_ context.Context, _ string, delay time.Duration) error {
	return d.answer(func() error { return d.msg.NakWithDelay(delay) })
}

func (d *delivery) Extend(context.Context) error { return d.answer(d.msg.InProgress) }

func (d *delivery) Reject(_ context.Context, reason string) error {
	return d.answer(func() error { return d.msg.TermWithReason(reason) })
}

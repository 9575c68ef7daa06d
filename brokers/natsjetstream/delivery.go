package natsjetstream

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// ackWait returns how long the server waits for the answer to a delivery. BackOff replaces AckWait.
func ackWait(c jetstream.ConsumerConfig, receiveCount int) time.Duration {
	if len(c.BackOff) == 0 {
		return c.AckWait
	}
	return c.BackOff[min(max(receiveCount, 1), len(c.BackOff))-1]
}

func (s *source) delivery(a arrival) (ack.Delivery, error) {
	msg := a.msg
	meta, err := msg.Metadata()
	if err != nil {
		return nil, err
	}
	m := ack.Message{
		ID: fmt.Sprintf("%s/%d", meta.Stream, meta.Sequence.Stream), Payload: bytes.Clone(msg.Data()), // a dead letter needs the original
		ReceiveCount: int(min(meta.NumDelivered, 1<<31-1)), PublishedAt: meta.Timestamp, //nolint:gosec // it fits
	}
	if version, err := strconv.ParseUint(msg.Headers().Get(HeaderSchemaVersion), 10, 32); err == nil {
		m.SchemaVersion = uint32(version)
	}
	m.Traceparent = joinHeader(msg.Headers(), headerTraceparent)
	m.Tracestate = joinHeader(msg.Headers(), headerTracestate)
	config := s.config()
	m.LastDelivery = config.MaxDeliver > 0 && m.ReceiveCount >= config.MaxDeliver
	m.Key, m.IDIsPosition = s.keyOrPosition(msg, m.ID)
	m.KeyIsCustom = s.o.Key != nil
	m.WasDeadLetter = broker.HasReason(allHeaders(msg.Headers()))
	if s.o.OrderKey != nil {
		m.OrderKey = s.o.OrderKey(msg)
	} else {
		m.OrderKey = broker.ReadOrderKey(allHeaders(msg.Headers()))
	}
	m.Kind = cmp.Or(broker.ReadKind(allHeaders(msg.Headers())), originalSubject(msg), msg.Subject())
	m.Subject = msg.Subject()
	m.Headers = broker.EnvelopeHeaders(allHeaders(msg.Headers()))
	m.ExpiresAt = s.expiry(msg, m.PublishedAt)
	m.Keeper = broker.Keeper(false, s.o.DropRejected)
	d := &delivery{msg: msg, m: m, source: s, deletions: a.deletions}
	if wait := ackWait(config, m.ReceiveCount); wait > 0 {
		d.m.Deadline = a.at.Add(wait)
		if time.Since(a.at) > wait/3 && d.answer(msg.InProgress) == nil { // it has waited in the buffer
			d.m.Deadline = time.Now().Add(wait)
		}
	}
	return d, nil
}

func allHeaders(header nats.Header) iter.Seq2[string, string] {
	return func(yield func(name, value string) bool) {
		for name, values := range header {
			for _, value := range values {
				if !yield(name, value) {
					return
				}
			}
		}
	}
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
		return broker.Closed(module, jetstream.ErrConsumerDeleted)
	}
	return send()
}

func (d *delivery) Message() ack.Message { return d.m }

func (d *delivery) Envelope() ack.Envelope {
	return ack.Envelope{Subject: d.msg.Subject(), Headers: broker.EnvelopeHeaders(allHeaders(d.msg.Headers())), Body: d.msg.Data()}
}

func (d *delivery) Ack(ctx context.Context) (bool, error) {
	err := d.answer(func() error { return d.msg.DoubleAck(ctx) })
	return err == nil, err
}

func (d *delivery) Nack(_ context.Context, _ string, delay time.Duration) error {
	d.source.hasUnsent.Store(true)
	return d.answer(func() error { return d.msg.NakWithDelay(delay) })
}

func (d *delivery) Extend(context.Context) error { return d.answer(d.msg.InProgress) }

func (d *delivery) Reject(ctx context.Context, reason string) error {
	if err := broker.CheckKept(ctx, d.m.Keeper); err != nil {
		return errors.Join(err, d.Nack(ctx, reason, ack.FirstRetry))
	}
	d.source.hasUnsent.Store(true)
	return d.answer(func() error { return d.msg.TermWithReason(reason) })
}

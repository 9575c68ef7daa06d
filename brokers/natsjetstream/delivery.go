package natsjetstream

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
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
	if m.KeyIsCustom {
		m.DefaultKey = cmp.Or(letterKeyOf(msg.Headers()), msg.Headers().Get(jetstream.MsgIDHeader), m.ID)
	}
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
	return d.answer(d.msg.Term) // a server before 2.10.4 ignores TermWithReason, and delivers the message again
}

// The headers of a dead letter that an older release has published to a stream. A source reads them if it returns.
const (
	HeaderID       = "Countersign-Id" // the key that its message had
	HeaderReason   = "Countersign-Reason"
	HeaderSubject  = "Countersign-Subject"
	HeaderSenderID = "Countersign-Sender-Id" // the Nats-Msg-Id that its message had, if that was not the key
)

// letterIDPrefix begins the Nats-Msg-Id of such a letter.
const letterIDPrefix = "dead-letter/"

// originalSubject returns the subject from which such a letter was copied, or "".
func originalSubject(msg jetstream.Msg) string { return msg.Headers().Get(HeaderSubject) }

// keyOrPosition returns the key of a message. If the source has no Key function, its position replaces a missing id.
func (s *source) keyOrPosition(msg jetstream.Msg, position string) (key string, isPosition bool) {
	key = s.keyOf(msg)
	if key == "" && s.o.Key == nil {
		return position, true
	}
	return key, false
}

// keyOf returns the key of a message, or "" if it has none.
//
// A dead letter that an older release has published keeps its key if it returns. The option Key is first called on a
// copy that has the letter's [HeaderSenderID] as its id. If the result is not the letter's [HeaderID], Key is called on
// the unchanged letter. See [broker.KeyOfLetter].
func (s *source) keyOf(msg jetstream.Msg) string {
	header := msg.Headers()
	letterKey := letterKeyOf(header)
	senderID := header.Get(HeaderSenderID)
	isAtOrigin := originalSubject(msg) == msg.Subject()
	if s.o.Key == nil {
		if isAtOrigin && senderID != "" {
			return senderID
		}
		return cmp.Or(letterKey, header.Get(jetstream.MsgIDHeader))
	}
	// A letter has a Nats-Msg-Id of its own even if its key was the sender's id, so that it has no HeaderSenderID.
	// Only a reader of dead letters wants the letter's own id.
	if isAtOrigin {
		senderID = cmp.Or(senderID, letterKey)
	}
	if senderID == "" || hasNewID(header) {
		return s.o.Key(msg)
	}
	return broker.KeyOfLetter(s.o.Key, msg, withID(msg, senderID), header.Get(HeaderID))
}

// letterKeyOf returns the key that the message of a dead letter had, or "" for any other message.
func letterKeyOf(header nats.Header) string {
	if header.Get(HeaderReason) == "" {
		return ""
	}
	return header.Get(HeaderID)
}

// hasNewID reports whether an operator has given a dead letter a Nats-Msg-Id that is neither its own nor its key.
func hasNewID(header nats.Header) bool {
	id := header.Get(jetstream.MsgIDHeader)
	return id != "" && !strings.HasPrefix(id, letterIDPrefix) && id != header.Get(HeaderID)
}

// withID returns a message that shows another Nats-Msg-Id.
func withID(msg jetstream.Msg, id string) jetstream.Msg {
	header := maps.Clone(msg.Headers())
	header.Set(jetstream.MsgIDHeader, id)
	return msgWithHeader{Msg: msg, header: header}
}

type msgWithHeader struct {
	jetstream.Msg
	header nats.Header
}

func (m msgWithHeader) Headers() nats.Header { return m.header }

var _ ack.ReplaySource = (*source)(nil)

// DecodeLetter implements [ack.ReplaySource].
func (s *source) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	header := nats.Header{}
	for _, h := range e.Headers {
		header.Add(h.Name, string(h.Value))
	}
	m := broker.ReadEnvelope(e, e.Subject)
	m.Kind = cmp.Or(broker.ReadKind(allHeaders(header)), header.Get(HeaderSubject), e.Subject)
	m.Traceparent = joinHeader(header, headerTraceparent)
	m.Tracestate = joinHeader(header, headerTracestate)
	m.KeyIsCustom = s.o.Key != nil
	m.IDIsPosition = true
	if e.NeedsKey {
		m.Key, m.IDIsPosition = s.keyOrPosition(storedMsg{envelope: e, header: header}, e.ID)
	}
	return m, nil
}

// A storedMsg shows a dead letter to a Key function.
type storedMsg struct {
	envelope ack.Envelope
	header   nats.Header
}

func (m storedMsg) Data() []byte { return bytes.Clone(m.envelope.Body) }

func (m storedMsg) Headers() nats.Header { return m.header }

func (m storedMsg) Subject() string { return m.envelope.Subject }

func (storedMsg) Reply() string { return "" }

// Metadata has the message's stream, its sequence in that stream, and its timestamp.
func (m storedMsg) Metadata() (*jetstream.MsgMetadata, error) {
	stream, number, _ := strings.Cut(m.envelope.ID, "/")
	sequence, err := strconv.ParseUint(number, 10, 64)
	if err != nil {
		return nil, jetstream.ErrNotJSMessage
	}
	return &jetstream.MsgMetadata{
		Stream: stream, Sequence: jetstream.SequencePair{Stream: sequence}, Timestamp: m.envelope.PublishedAt.Local(),
	}, nil
}

var errStored = errors.New(module + ": a dead letter in the store can't be answered")

func (storedMsg) Ack() error { return errStored }

func (storedMsg) DoubleAck(context.Context) error { return errStored }

func (storedMsg) Nak() error { return errStored }

func (storedMsg) NakWithDelay(time.Duration) error { return errStored }

func (storedMsg) InProgress() error { return errStored }

func (storedMsg) Term() error { return errStored }

func (storedMsg) TermWithReason(string) error { return errStored }

package natsjetstream

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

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

func (m storedMsg) Data() []byte         { return bytes.Clone(m.envelope.Body) }
func (m storedMsg) Headers() nats.Header { return m.header }
func (m storedMsg) Subject() string      { return m.envelope.Subject }
func (storedMsg) Reply() string          { return "" }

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

func (storedMsg) Ack() error                       { return errStored }
func (storedMsg) DoubleAck(context.Context) error  { return errStored }
func (storedMsg) Nak() error                       { return errStored }
func (storedMsg) NakWithDelay(time.Duration) error { return errStored }
func (storedMsg) InProgress() error                { return errStored }
func (storedMsg) Term() error                      { return errStored }
func (storedMsg) TermWithReason(string) error      { return errStored }

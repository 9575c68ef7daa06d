package natsjetstream

import (
	"cmp"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	"github.com/nats-io/nats.go"
)

var _ ack.ReplaySource = (*source)(nil)

// DecodeLetter implements [ack.ReplaySource].
func (*source) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	header := nats.Header{}
	for _, h := range e.Headers {
		header.Add(h.Name, string(h.Value))
	}
	m := broker.ReadEnvelope(e, e.Subject)
	m.Kind = cmp.Or(broker.ReadKind(allHeaders(header)), header.Get(HeaderSubject), e.Subject)
	m.Traceparent = joinHeader(header, headerTraceparent)
	m.Tracestate = joinHeader(header, headerTracestate)
	m.IDIsPosition = true
	return m, nil
}

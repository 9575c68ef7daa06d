package pubsub

import (
	"cmp"
	"path"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
)

// decodeLetter is the method of [ack.ReplaySource]. The envelope has the whole name of the topic as its subject.
func decodeLetter(e ack.Envelope) (ack.Message, error) {
	m := broker.ReadEnvelope(e, path.Base(e.Subject))
	m.OrderKey = cmp.Or(m.OrderKey, string(e.RoutingKey))
	m.IDIsPosition = true
	if m.Traceparent == "" {
		m.Traceparent = m.Headers.Get(clientTracePrefix + broker.HeaderTraceparent)
		m.Tracestate = m.Headers.Get(clientTracePrefix + broker.HeaderTracestate)
	}
	return m, nil
}

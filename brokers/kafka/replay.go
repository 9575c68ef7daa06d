package kafka

import (
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	"github.com/twmb/franz-go/pkg/kgo"
)

var _ ack.ReplaySource = (*source)(nil)

// DecodeLetter implements [ack.ReplaySource].
func (s *source) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	r := &kgo.Record{Topic: e.Subject, Key: e.RoutingKey, Value: e.Body}
	for _, h := range e.Headers {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: h.Name, Value: h.Value})
	}
	m := broker.ReadHeaders(headerTexts(r))
	s.describe(&m, r)
	m.IDIsPosition = true
	m.Payload = r.Value
	if s.o.Payload != nil {
		m.Payload = s.o.Payload(r)
	}
	return m, nil
}

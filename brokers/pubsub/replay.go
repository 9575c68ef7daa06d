package pubsub

import (
	"cmp"
	"maps"
	"path"

	"cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// decodeLetter is the method of [ack.ReplaySource]. The envelope has the whole name of the topic as its subject.
func (s *subscription) decodeLetter(e ack.Envelope) (ack.Message, error) {
	m := broker.ReadEnvelope(e, path.Base(e.Subject))
	m.OrderKey = cmp.Or(m.OrderKey, string(e.RoutingKey))
	m.IDIsPosition = true
	if m.Traceparent == "" {
		m.Traceparent = m.Headers.Get(clientTracePrefix + broker.HeaderTraceparent)
		m.Tracestate = m.Headers.Get(clientTracePrefix + broker.HeaderTracestate)
	}
	m.KeyIsCustom = s.options.Key != nil
	m.WasDeadLetter = m.WasDeadLetter || m.Headers.Get(sourceAttribute) != ""
	if e.NeedsKey {
		s.setKey(&m, &pubsubpb.PubsubMessage{
			MessageId: e.ID, PublishTime: timestamppb.New(e.PublishedAt), OrderingKey: string(e.RoutingKey),
			Attributes: maps.Collect(broker.HeaderTexts(e.Headers)), Data: e.Body,
		})
	}
	return m, nil
}

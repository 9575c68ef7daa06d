package rabbitmq

import (
	"testing"

	"github.com/countersign/countersign/ack"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestLetterIsDecodedAsItsMessageWasDelivered(t *testing.T) {
	for name, msg := range map[string]amqp.Delivery{
		"no routing key": {},
		"routing key":    {RoutingKey: "orders.placed", Type: "placed", Headers: amqp.Table{"n": int32(1), "list": []any{"a", "b"}}},
		"sent":           {RoutingKey: "orders", Headers: amqp.Table{HeaderKind: "mail", HeaderKey: "order-42", "traceparent": "parent"}},
		"copied":         {RoutingKey: "dead", Headers: amqp.Table{HeaderReason: "no", HeaderRoutingKey: "orders.placed"}},
	} {
		t.Run(name, func(t *testing.T) {
			msg.MessageId = "key"
			msg.Body = []byte{0, 0xff}
			s := &session{source: &source{queue: "queue"}, hasStore: true}
			d, err := s.deliver(s.newEntry(msg))
			require.NoError(t, err)
			got, err := s.source.DecodeLetter(d.(ack.EnvelopeDelivery).Envelope())
			require.NoError(t, err)
			decoded := func(m ack.Message) []any {
				return []any{m.Payload, m.Headers, m.Kind, m.Subject, m.OrderKey, m.Traceparent}
			}
			assert.Equal(t, decoded(d.Message()), decoded(got))
		})
	}
}

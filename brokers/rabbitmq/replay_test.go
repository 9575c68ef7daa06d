package rabbitmq

import (
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestKeyOfAReplayGetsTheWholeMessage(t *testing.T) {
	at := time.Unix(1_767_225_600, 0).UTC()
	msg := amqp.Delivery{
		MessageId: "event-1", UserId: "guest", Exchange: "orders", RoutingKey: "placed", Timestamp: at, Body: []byte("order"),
		Headers: amqp.Table{
			"number": int64(42), "zero": int32(0), "bytes": []byte{0xff}, "text": "\xff", "null": nil, "time": at,
			"list": []any{true, 1.5, amqp.Table{"price": amqp.Decimal{Scale: 2, Value: 999}}},
		},
	}
	var got amqp.Delivery
	s := &session{source: &source{queue: "queue", o: SourceOptions{Key: func(msg amqp.Delivery) string {
		got = msg
		return ""
	}}}, hasStore: true}
	d, err := s.deliver(s.newEntry(msg))
	require.NoError(t, err)
	e := d.(ack.EnvelopeDelivery).Envelope()
	e.NeedsKey, got = true, amqp.Delivery{}
	m, err := s.source.DecodeLetter(e)
	require.NoError(t, err)
	assert.Equal(t, msg, got)
	assert.Equal(t, d.Message().Headers, m.Headers)
}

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

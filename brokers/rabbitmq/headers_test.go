package rabbitmq_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/brokers/rabbitmq"
	"github.com/countersign/countersign/internal/testing/pulltest"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHeadersOfEveryTypeBecomeText(t *testing.T) {
	t.Parallel()
	q := newQueue(t, quorum())
	require.NoError(t, q.send(t.Context(), amqp.Publishing{MessageId: "a", Type: "OrderPlaced", ContentType: "text/plain", Headers: amqp.Table{
		"content-type": "its own",
		"bytes":        []byte{0xff, 0},
		"no bytes":     []byte{},
		"void":         nil,
		"number":       int64(-7),
		"small":        byte(7),
		"float":        1.5,
		"large float":  25e6,
		"bool":         true,
		"decimal":      amqp.Decimal{Scale: 2, Value: 1999},
		"time":         time.Unix(1_767_225_600, 0),
		"array":        []any{"a", int32(2)},
		"table":        amqp.Table{"price": amqp.Decimal{Scale: 1, Value: 5}, "tags": []any{[]byte("b")}},
	}}))
	headers := pulltest.HandleNext(t, q.source()).Headers
	for name, want := range map[string][]string{
		"type":         {"OrderPlaced"},
		"content-type": {"its own"},
		"reply-to":     nil,
		"bytes":        {"\xff\x00"},
		"no bytes":     {""},
		"void":         {""},
		"number":       {"-7"},
		"small":        {"7"},
		"float":        {"1.5"},
		"large float":  {"25000000"},
		"bool":         {"true"},
		"decimal":      {"19.99"},
		"time":         {"2026-01-01T00:00:00Z"},
		"array":        {"a", "2"},
		"table":        {`{"price":0.5,"tags":["b"]}`},
	} {
		assert.Equal(t, want, headers.Values(name), name)
	}
}

// The queue's dead-letter exchange gives the copy another routing key.
func TestDeadLetterOfAForeignMessageKeepsItsKind(t *testing.T) {
	t.Parallel()
	last := newQueue(t, nil)
	dead := newQueue(t, nil).withDeadLetters(last.name)
	require.NoError(t, dead.withChannel(func(ch *amqp.Channel) error { return ch.QueueBind(dead.name, dead.name, "amq.direct", false, nil) }))
	q := newQueue(t, amqp.Table{"x-dead-letter-exchange": "amq.direct", "x-dead-letter-routing-key": dead.name})
	q.publish("a")
	pulltest.RejectNext(t, rabbitmq.Source(q.network.dial, q.name, rabbitmq.SourceOptions{}))
	pulltest.RejectNext(t, rabbitmq.Source(q.network.dial, dead.name, rabbitmq.SourceOptions{}))
	assert.Equal(t, q.name, pulltest.HandleNext(t, last.source()).Kind)
}

func TestDeadLetterWithoutRoomForItsHeadersKeepsKindAndKey(t *testing.T) {
	t.Parallel()
	q := newQueueWithDeadLetters(t, nil)
	const frameSize = 128 << 10
	headers := amqp.Table{rabbitmq.HeaderKind: "orders.placed", rabbitmq.HeaderKey: "order-42", "padding": strings.Repeat("x", frameSize-200)}
	require.NoError(t, q.send(t.Context(), amqp.Publishing{MessageId: "a", Headers: headers}))
	pulltest.RejectNext(t, q.source())
	m := pulltest.HandleNext(t, rabbitmq.Source(q.network.dial, q.dead, rabbitmq.SourceOptions{}))
	assert.Equal(t, "a orders.placed order-42", fmt.Sprint(m.Key, " ", m.Kind, " ", m.OrderKey))
	assert.Nil(t, m.Headers.Values("padding"))
}

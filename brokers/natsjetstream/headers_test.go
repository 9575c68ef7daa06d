package natsjetstream_test

import (
	"testing"

	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDeadLetterOfAForeignMessageKeepsItsKindAndHeaders(t *testing.T) {
	t.Parallel()
	js := newNode(t).js
	q := newTopic(t, js, "orders", jetstream.ConsumerConfig{})
	dead := newTopic(t, js, "dead", jetstream.ConsumerConfig{})
	last := newTopic(t, js, "last", jetstream.ConsumerConfig{})
	_, err := js.PublishMsg(t.Context(), &nats.Msg{Subject: "orders", Header: nats.Header{"Via": {"b", "a"}}})
	require.NoError(t, err)
	require.NoError(t, receive(t, q.sourceWith(dead)).Reject(t.Context(), "on purpose"))
	require.NoError(t, receive(t, dead.sourceWith(last)).Reject(t.Context(), "on purpose"))
	m := pulltest.HandleNext(t, last.source())
	assert.Equal(t, "orders", m.Kind)
	assert.Equal(t, "last", m.Subject)
	assert.Equal(t, []string{"b", "a"}, m.Headers.Values("via"))
}

func TestDeadLetterWithoutRoomForItsHeadersKeepsKindAndKey(t *testing.T) {
	t.Parallel()
	js := newNode(t).js
	q := newTopic(t, js, "orders", jetstream.ConsumerConfig{})
	dead := newTopic(t, js, "dead", jetstream.ConsumerConfig{})
	header := nats.Header{natsjetstream.HeaderKind: {"orders.placed"}, natsjetstream.HeaderKey: {"order-42"}}
	_, err := js.PublishMsg(t.Context(), &nats.Msg{Subject: "orders", Header: header, Data: make([]byte, maxPayload-100)})
	require.NoError(t, err)
	require.NoError(t, receive(t, q.sourceWith(dead)).Reject(t.Context(), "on purpose"))
	m := pulltest.HandleNext(t, dead.source())
	assert.Equal(t, "orders.placed", m.Kind)
	assert.Equal(t, "order-42", m.OrderKey)
	assert.Empty(t, m.Headers.Get(natsjetstream.HeaderReason), "there is no room")
}

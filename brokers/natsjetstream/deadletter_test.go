package natsjetstream_test

import (
	"bytes"
	"context"
	"errors"
	"log"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/countersign/countersign/store/memory"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func receive(t *testing.T, s ack.Source) ack.Delivery {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	d, err := s.Receive(ctx)
	require.NoError(t, err)
	return d
}

func TestDeadLettersOfOneKeyAreAllKept(t *testing.T) {
	t.Parallel()
	js := newNode(t).js
	q := newTopic(t, js, "orders", jetstream.ConsumerConfig{})
	dead := newTopic(t, js, "dead", jetstream.ConsumerConfig{})
	source := natsjetstream.Source(q.consumer, natsjetstream.SourceOptions{Key: jetstream.Msg.Subject, DeadLetter: "dead", DeadLetterPublisher: js})
	for _, payload := range []string{"first", "second"} {
		_, err := js.PublishMsg(t.Context(), &nats.Msg{Subject: "orders", Data: []byte(payload), Header: nats.Header{"Tenant": {"7"}}}, jetstream.WithExpectStream("orders"))
		require.NoError(t, err)
		require.NoError(t, receive(t, source).Reject(t.Context(), "a conflict"))
		letter, err := dead.consumer.Next(jetstream.FetchMaxWait(patience))
		require.NoError(t, err)
		assert.Equal(t, payload, string(letter.Data()))
		letter.Headers().Del(jetstream.MsgIDHeader)
		assert.Equal(t, nats.Header{"Tenant": {"7"}, "Countersign-Id": {"orders"}, "Countersign-Reason": {"a conflict"}, "Countersign-Subject": {"orders"}}, letter.Headers())
	}
}

func TestLargestMessageBecomesADeadLetter(t *testing.T) {
	t.Parallel()
	js := newNode(t).js
	q := newTopic(t, js, "orders", jetstream.ConsumerConfig{})
	dead := newTopic(t, js, "dead", jetstream.ConsumerConfig{})
	payload := make([]byte, maxPayload)
	require.NoError(t, q.publish(t.Context(), "", payload))
	require.NoError(t, receive(t, q.sourceWith(dead)).Reject(t.Context(), "too large"))
	assert.Equal(t, payload, receive(t, dead.source()).Message().Payload)
}

func TestMessageThatTheStreamRefusesIsKeptInTheStore(t *testing.T) {
	t.Parallel()
	for name, limit := range map[string]func(c *jetstream.StreamConfig){
		"too large": func(c *jetstream.StreamConfig) { c.MaxMsgSize = 100 },
		"no room":   func(c *jetstream.StreamConfig) { c.MaxBytes, c.Discard = 100, jetstream.DiscardNew },
		"sealed":    func(c *jetstream.StreamConfig) { c.Sealed = true },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			js := newNode(t).js
			q := newTopic(t, js, "orders", jetstream.ConsumerConfig{})
			config := must(js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "dead"})).CachedInfo().Config
			limit(&config)
			must(js.UpdateStream(t.Context(), config))
			body := make([]byte, 200)
			require.NoError(t, q.publish(t.Context(), "a", body))
			pulltest.CheckLetterInStore(t, q.sourceWith(&topic{name: "dead"}), body)
			pulltest.Await(t, "an empty stream", func() bool { return must(q.backlog(t.Context())) == 0 })
		})
	}
}

func TestExhaustedMessageBecomesADeadLetter(t *testing.T) {
	t.Parallel()
	js := newNode(t).js
	q := newTopic(t, js, "orders", jetstream.ConsumerConfig{MaxDeliver: 1})
	dead := newTopic(t, js, "dead", jetstream.ConsumerConfig{})
	require.NoError(t, q.publish(t.Context(), "a", []byte("order")))
	ctx, stop := context.WithCancel(t.Context())
	err := ack.Once(ctx, q.sourceWith(dead), memory.New(), "h", func(context.Context, *memory.Tx, ack.Message) (bool, error) {
		stop()
		return false, errors.New("not now")
	}, ack.Options{})
	require.ErrorIs(t, err, context.Canceled)
	assert.Equal(t, "a", receive(t, dead.source()).Message().Key)
}

func TestUnsafeDeadLetterIsRefused(t *testing.T) {
	t.Parallel()
	js := newNode(t).js
	q := newTopic(t, js, "orders", jetstream.ConsumerConfig{AckWait: time.Second})
	require.NoError(t, q.publish(t.Context(), "a", nil))
	for _, o := range []natsjetstream.SourceOptions{
		{DeadLetter: "dead"}, {DeadLetterPublisher: js}, {DeadLetter: "dead.*", DeadLetterPublisher: js}, {DeadLetter: "orders", DeadLetterPublisher: js},
	} {
		_, err := natsjetstream.Source(q.consumer, o).Receive(t.Context())
		require.ErrorIs(t, err, countersign.ErrMalformed)
		require.ErrorContains(t, err, "SourceOptions.DeadLetter")
	}
}

func TestRejectionWithoutACopyWarnsUnlessItIsWanted(t *testing.T) {
	q := newTopic(t, newNode(t).js, "orders", jetstream.ConsumerConfig{})
	var logged bytes.Buffer
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)
	for _, source := range []ack.Source{q.source(), natsjetstream.Source(q.consumer, natsjetstream.SourceOptions{})} {
		for range 2 {
			require.NoError(t, q.publish(t.Context(), "", nil))
			require.NoError(t, receive(t, source).Reject(t.Context(), "it can't be handled"))
		}
	}
	assert.Equal(t, 1, strings.Count(logged.String(), "SourceOptions.DeadLetter"))
}

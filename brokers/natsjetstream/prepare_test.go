package natsjetstream_test

import (
	"context"
	"errors"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/relay"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func preparing(js jetstream.JetStream, edit func(m *nats.Msg) error) *natsjetstream.Publisher {
	prepare := func(_ context.Context, _ relay.Publication, m *nats.Msg) error { return edit(m) }
	return natsjetstream.New(js, natsjetstream.Options{Prepare: prepare})
}

func TestPreparedMessageKeepsItsIDAndIsLookedUp(t *testing.T) {
	t.Parallel()
	f := newForgetfulStream(t, jetstream.StreamConfig{})
	shared := nats.Header{
		"via": {"a", "b"}, jetstream.MsgIDHeader: {"copied"}, "nats-msg-id": {"copied"}, natsjetstream.HeaderReason: {"copied"},
	}
	before := maps.Clone(shared)
	initial := byte('T')
	publisher := preparing(f.js, func(m *nats.Msg) error {
		m.Header.Set("lost", "the map is not nil")
		m.Subject = "orders.prepared"
		m.Data[0] = initial
		m.Header = shared
		return nil
	})
	pub := placed("a")
	require.NoError(t, publisher.Publish(t.Context(), pub))

	msg := messages(t, f.stream)[0]
	assert.Equal(t, "orders.prepared", msg.Subject)
	assert.Equal(t, "Text of a", string(msg.Data))
	assert.Equal(t, nats.Header{
		"via": {"a", "b"}, jetstream.MsgIDHeader: {"a"}, natsjetstream.HeaderKind: {"orders.placed"},
		natsjetstream.HeaderOwner: {"order-42"}, natsjetstream.HeaderEffect: {"a"},
		natsjetstream.HeaderSchemaVersion: {"1"}, natsjetstream.HeaderCodecVersion: {"1"},
	}, msg.Header)
	assert.Equal(t, before, shared)
	assert.Equal(t, "text of a", string(pub.Effect.Payload.Bytes))

	f.forget()
	assert.Zero(t, f.repeat(publisher, pub))
	initial = 'N'
	assert.Equal(t, uint64(1), f.repeat(publisher, pub), "another body is another message")
}

func TestChecksSeeThePreparedMessage(t *testing.T) {
	t.Parallel()
	f := newForgetfulStream(t, jetstream.StreamConfig{MaxMsgSize: 1000, AllowMsgTTL: true})
	for _, failure := range []error{errors.New("later"), relay.Never(errors.New("never"))} {
		assert.Same(t, failure, preparing(f.js, func(*nats.Msg) error { return failure }).Publish(t.Context(), placed("a")))
	}
	for name, test := range map[string]struct {
		prepared nats.Msg
		isParked bool
	}{
		"subject":      {nats.Msg{Subject: "orders.*"}, true},
		"large body":   {nats.Msg{Subject: "orders.a", Data: make([]byte, 1000)}, true},
		"large header": {nats.Msg{Subject: "orders.a", Header: nats.Header{"a": {strings.Repeat("x", 1000)}}}, true},
		"header name":  {nats.Msg{Subject: "orders.a", Header: nats.Header{"a b": {"c"}}}, true},
		"TTL":          {nats.Msg{Subject: "orders.a", Header: nats.Header{"Nats-TTL": {"soon"}}}, true},
		"other stream": {nats.Msg{Subject: "orders.a", Header: nats.Header{"Nats-Expected-Stream": {"other"}}}, false},
	} {
		err := preparing(f.js, func(m *nats.Msg) error {
			*m = test.prepared
			return nil
		}).Publish(t.Context(), placed(name))
		require.Error(t, err, name)
		assert.Equal(t, test.isParked, runner.IsNever(err), "%s: %v", name, err)
	}
	assert.Zero(t, f.length())
}

func TestPreparedStatusIsParkedOnlyIfItHidesTheMessage(t *testing.T) {
	t.Parallel()
	f := newForgetfulStream(t, jetstream.StreamConfig{})
	consumer, err := f.stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{})
	require.NoError(t, err)
	for name, test := range map[string]struct {
		header   nats.Header
		data     string
		isParked bool
	}{
		"word":        {nats.Header{"Status": {"shipped"}}, "", true},
		"heartbeat":   {nats.Header{"Status": {" 100", ""}}, "", true},
		"payload":     {nats.Header{"Status": {"404"}}, "{}", false},
		"lower case":  {nats.Header{"status": {"shipped"}}, "", false},
		"blank":       {nats.Header{"Status": {" \n", "shipped"}}, "", false},
		"no value":    {nats.Header{"Status": {}}, "", false},
		"description": {nats.Header{"Description": {"Idle Heartbeat"}}, "", false},
	} {
		err := preparing(f.js, func(m *nats.Msg) error {
			m.Header, m.Data = test.header, []byte(test.data)
			return nil
		}).Publish(t.Context(), placed(name))
		if test.isParked {
			assert.True(t, runner.IsNever(err), "%s: %v", name, err)
			continue
		}
		require.NoError(t, err, name)
		msg, err := consumer.Next(jetstream.FetchMaxWait(time.Minute))
		require.NoError(t, err, name)
		assert.Equal(t, name, msg.Headers().Get(jetstream.MsgIDHeader))
	}
	assert.EqualValues(t, 5, f.length())
}

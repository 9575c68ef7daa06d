package natsjetstream_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
)

// An inbox is a server of its own with one consumer.
type inbox struct {
	js       jetstream.JetStream
	config   jetstream.ConsumerConfig
	consumer jetstream.Consumer
}

func newInbox(t *testing.T, config jetstream.ConsumerConfig) *inbox {
	t.Helper()
	s := startServer(t.TempDir(), -1)
	t.Cleanup(s.Shutdown)
	js, _ := connect(t, s)
	config.Durable = "inbox"
	in := &inbox{js: js, config: config}
	require.NoError(t, in.configure(t.Context()))
	return in
}

func (in *inbox) configure(ctx context.Context) (err error) {
	in.consumer, err = in.js.CreateOrUpdateConsumer(ctx, "orders", in.config)
	return err
}

func (in *inbox) limit(ctx context.Context, deliveries int) error {
	in.config.MaxDeliver = deliveries
	return in.configure(ctx)
}

// recreate replaces the stream by one in memory. To delete a stream on disk, the server renames its
// folder to ".orders", and removes that in the background. If it is still there at the next deletion,
// the renaming fails without a report, and the next stream begins with the old messages.
func (in *inbox) recreate(ctx context.Context) error {
	if err := in.js.DeleteStream(ctx, "orders"); err != nil {
		return err
	}
	if _, err := in.js.CreateStream(ctx, jetstream.StreamConfig{Name: "orders", Subjects: []string{"orders.>"}, Storage: jetstream.MemoryStorage}); err != nil {
		return err
	}
	return in.configure(ctx)
}

func (in *inbox) source() ack.Source {
	return natsjetstream.Source(in.consumer, natsjetstream.SourceOptions{})
}

func (in *inbox) patientSource() ack.Source {
	return natsjetstream.Source(patientConsumer{in.consumer}, natsjetstream.SourceOptions{})
}

// A patientConsumer waits for the server's information. A source goes on without it after a second.
type patientConsumer struct{ jetstream.Consumer }

func (c patientConsumer) Info(ctx context.Context) (*jetstream.ConsumerInfo, error) {
	return c.Consumer.Info(context.WithoutCancel(ctx))
}

func (in *inbox) publish(ctx context.Context, key string, payload []byte, version uint32) error {
	header := nats.Header{natsjetstream.HeaderSchemaVersion: {fmt.Sprint(version)}}
	_, err := in.js.PublishMsg(ctx, &nats.Msg{Subject: "orders.new", Data: payload, Header: header}, jetstream.WithMsgID(key))
	return err
}

// deliver publishes a message without an id, and receives it.
func (in *inbox) deliver(t *testing.T, source ack.Source) ack.Delivery {
	t.Helper()
	require.NoError(t, in.publish(t.Context(), "", nil, 0))
	d, err := source.Receive(t.Context())
	require.NoError(t, err)
	return d
}

func TestOwnKeyIsNoPosition(t *testing.T) {
	t.Parallel()
	in := newInbox(t, jetstream.ConsumerConfig{})
	m := in.deliver(t, natsjetstream.Source(in.consumer, natsjetstream.SourceOptions{Key: jetstream.Msg.Subject})).Message()
	require.Equal(t, "orders.new", m.Key)
	require.False(t, m.IDIsPosition)
}

func TestLossyAckPolicyIsRefused(t *testing.T) {
	t.Parallel()
	for _, policy := range []jetstream.AckPolicy{jetstream.AckAllPolicy, jetstream.AckNonePolicy} {
		in := newInbox(t, jetstream.ConsumerConfig{AckPolicy: policy})
		require.NoError(t, in.publish(t.Context(), "a", nil, 0))
		_, err := in.source().Receive(t.Context())
		require.ErrorIs(t, err, countersign.ErrRefused)
		info, err := in.consumer.Info(t.Context())
		require.NoError(t, err)
		require.Zero(t, info.Delivered.Consumer)
	}
	oneAtATime := newInbox(t, jetstream.ConsumerConfig{AckPolicy: jetstream.AckAllPolicy, MaxAckPending: 1})
	oneAtATime.deliver(t, oneAtATime.source())
}

func TestRunningSourcePausesWhileItsAckPolicyIsLossy(t *testing.T) {
	t.Parallel()
	in := newInbox(t, jetstream.ConsumerConfig{AckPolicy: jetstream.AckAllPolicy, MaxAckPending: 1})
	source := in.patientSource()
	setMaxAckPending := func(count int) {
		in.config.MaxAckPending = count
		require.NoError(t, in.configure(t.Context()))
	}
	require.NoError(t, in.deliver(t, source).Nack(t.Context(), "on purpose", 0))
	setMaxAckPending(10)
	require.NoError(t, source.(ack.BufferedSource).Flush(t.Context())) // after a Nack, this reads the configuration
	err := pulltest.ReceiveError(t, source)
	require.ErrorContains(t, err, "AckPolicy")
	require.NotErrorIs(t, err, countersign.ErrRefused)

	setMaxAckPending(1)
	pulltest.Await(t, "the message", func() bool {
		_, err := source.Receive(t.Context())
		return err == nil
	})
}

func TestRequestsKeepToMaxRequestExpires(t *testing.T) {
	t.Parallel()
	in := newInbox(t, jetstream.ConsumerConfig{MaxRequestExpires: 200 * time.Millisecond})
	in.deliver(t, in.source())
}

func TestLimitOfAnotherClientIsNoticed(t *testing.T) {
	t.Parallel()
	in := newInbox(t, jetstream.ConsumerConfig{})
	stale := in.patientSource()
	require.NoError(t, in.limit(t.Context(), 1))
	require.True(t, in.deliver(t, stale).Message().LastDelivery)
}

// A server before 2.10.4 compares the whole answer with "+TERM", and the tests have no such server.
func TestRejectionHasTheFormThatOldServersKnow(t *testing.T) {
	t.Parallel()
	in := newInbox(t, jetstream.ConsumerConfig{})
	answers, err := in.js.Conn().SubscribeSync("$JS.ACK.>")
	require.NoError(t, err)
	d := in.deliver(t, natsjetstream.Source(in.consumer, natsjetstream.SourceOptions{DropRejected: true}))
	require.NoError(t, d.Reject(t.Context(), "on purpose"))
	answer, err := answers.NextMsg(patience)
	require.NoError(t, err)
	require.Equal(t, "+TERM", string(answer.Data))
}

func TestDeadlineFollowsBackOff(t *testing.T) {
	t.Parallel()
	in := newInbox(t, jetstream.ConsumerConfig{BackOff: []time.Duration{time.Hour, 5 * time.Hour}})
	source := in.source()
	require.NoError(t, in.deliver(t, source).Nack(t.Context(), "", 0))
	again, err := source.Receive(t.Context())
	require.NoError(t, err)
	require.WithinDuration(t, time.Now().Add(5*time.Hour), again.Message().Deadline, time.Hour)
}

func TestDeletedConsumerEndsItsSourceAndItsDeliveries(t *testing.T) {
	t.Parallel()
	in := newInbox(t, jetstream.ConsumerConfig{})
	source := in.patientSource()
	late := in.deliver(t, source)
	require.NoError(t, in.js.DeleteConsumer(t.Context(), "orders", "inbox"))
	_, err := source.Receive(t.Context())
	require.ErrorIs(t, err, countersign.ErrClosed)

	require.NoError(t, in.recreate(t.Context()))
	in.deliver(t, in.source())
	_, lateErr := late.Ack(t.Context())
	info, err := in.consumer.Info(t.Context())
	require.NoError(t, err)
	require.Equal(t, 1, info.NumAckPending, "the new message at the same position is unanswered")
	require.ErrorIs(t, lateErr, countersign.ErrClosed)
}

func TestMessageKnowsItsOrderKeyAndItsEnd(t *testing.T) {
	t.Parallel()
	js := newNode(t).js
	_, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "orders", MaxAge: time.Hour, AllowMsgTTL: true})
	require.NoError(t, err)
	consumer, err := js.CreateConsumer(t.Context(), "orders", jetstream.ConsumerConfig{Durable: "billing"})
	require.NoError(t, err)
	source := natsjetstream.Source(consumer, natsjetstream.SourceOptions{JetStream: patientFinder{js}})
	for _, c := range []struct {
		header   nats.Header
		orderKey string
		lifetime time.Duration
	}{
		{nats.Header{natsjetstream.HeaderKey: {"customer"}}, "customer", time.Hour},
		{nats.Header{natsjetstream.HeaderOwner: {"order-1"}, jetstream.MsgTTLHeader: {"600"}}, "order-1", 10 * time.Minute},
		{nats.Header{natsjetstream.HeaderOwner: {"countersign:outbox:id:7"}, jetstream.MsgTTLHeader: {"20m"}}, "", 20 * time.Minute},
	} {
		_, err = js.PublishMsg(t.Context(), &nats.Msg{Subject: "orders", Header: c.header})
		require.NoError(t, err)
		m := pulltest.Receive(t, source).Message()
		require.Equal(t, c.orderKey, m.OrderKey)
		require.Equal(t, c.lifetime, m.ExpiresAt.Sub(m.PublishedAt))
	}
}

// A patientFinder waits for a stream's settings. A source goes on without them after a second.
type patientFinder struct{ jetstream.JetStream }

func (f patientFinder) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	return f.JetStream.Stream(context.WithoutCancel(ctx), name)
}

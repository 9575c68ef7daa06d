package natsjetstream_test

import (
	"context"
	"errors"
	"log"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// newOrders creates a stream for all subjects under "orders", with a consumer of placed orders and one such order.
func newOrders(t *testing.T, js jetstream.JetStream, retention jetstream.RetentionPolicy) jetstream.Stream {
	stream := must(js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "orders", Subjects: []string{"orders.>"}, Retention: retention}))
	must(stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "shipping", FilterSubject: placedSubject}))
	must(js.Publish(t.Context(), placedSubject, []byte("order-1"), jetstream.WithMsgID("event-1")))
	return stream
}

// giveUp lets a consumer reject the order of [newOrders], and returns how many letters its store then has.
func giveUp(t *testing.T, js jetstream.JetStream, deadLetter string) int {
	consumer := must(js.Consumer(t.Context(), "orders", "shipping"))
	source := natsjetstream.Source(consumer, natsjetstream.SourceOptions{DeadLetter: deadLetter, DeadLetterPublisher: js})
	db := memory.New()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	err := ack.Once(ctx, source, db, "shipping", func(context.Context, *memory.Tx, ack.Message) (bool, error) {
		stop()
		return false, errors.New("on purpose")
	}, ack.Options{AttemptLimit: 1, Logger: new(pulltest.Log).Logger()})
	require.ErrorIs(t, err, context.Canceled)
	pulltest.Await(t, "the rejection", func() bool { return must(consumer.Info(t.Context())).NumAckPending == 0 })
	return len(must(ops.ReadDeadLetters(t.Context(), db, countersign.NewSubject(countersign.DeliverySubject, "shipping:event-1"))))
}

func TestStoreKeepsALetterThatNoConsumerWants(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		retention  jetstream.RetentionPolicy
		deadLetter string
		reader     *jetstream.ConsumerConfig
		wantStored int
	}{
		"no reader":        {jetstream.InterestPolicy, "orders.dead", nil, 1},
		"other subjects":   {jetstream.InterestPolicy, "orders.dead", &jetstream.ConsumerConfig{FilterSubjects: []string{"orders.dead.>", "*.paid"}}, 1},
		"a shorter filter": {jetstream.InterestPolicy, "orders.dead.eu", &jetstream.ConsumerConfig{FilterSubject: "orders.*"}, 1},
		"its subject":      {jetstream.InterestPolicy, "orders.dead", &jetstream.ConsumerConfig{FilterSubject: "orders.dead"}, 0},
		"a wildcard":       {jetstream.InterestPolicy, "orders.dead", &jetstream.ConsumerConfig{FilterSubjects: []string{"orders.paid", "*.dead"}}, 0},
		"no filter":        {jetstream.InterestPolicy, "orders.dead", &jetstream.ConsumerConfig{}, 0},
		"another stream":   {jetstream.InterestPolicy, "dead", nil, 0},
		"limits":           {jetstream.LimitsPolicy, "orders.dead", nil, 0},
		"a work queue":     {jetstream.WorkQueuePolicy, "orders.dead", nil, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			js := newNode(t).js
			orders := newOrders(t, js, c.retention)
			dead := must(js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "dead"}))
			if c.reader != nil {
				c.reader.Durable = "reader"
				must(orders.CreateConsumer(t.Context(), *c.reader))
			}
			assert.Equal(t, c.wantStored, giveUp(t, js, c.deadLetter))
			if c.deadLetter == "dead" {
				orders = dead
			}
			_, err := orders.GetLastMsgForSubject(t.Context(), c.deadLetter)
			assert.Equal(t, c.wantStored == 0, err == nil, "whether the stream has the letter")
		})
	}
}

func TestSourceWarnsIfItMayNotListTheConsumers(t *testing.T) {
	rights := &server.Permissions{Publish: &server.SubjectPermission{Deny: []string{"$JS.API.CONSUMER.LIST.>"}}}
	s := must(server.NewServer(&server.Options{
		Host: "127.0.0.1", Port: -1, JetStream: true, StoreDir: t.TempDir(), NoSigs: true, NoLog: true,
		Users: []*server.User{{Username: "shipping", Password: "test", Permissions: rights}},
	}))
	s.Start()
	defer s.WaitForShutdown()
	defer s.Shutdown()
	require.True(t, s.ReadyForConnections(patience))
	ignore := nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})
	conn := must(nats.Connect(s.ClientURL(), nats.UserInfo("shipping", "test"), nats.Timeout(patience), ignore))
	defer conn.Close()
	js := must(jetstream.New(conn, jetstream.WithDefaultTimeout(patience)))
	var logged pulltest.Log
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)

	newOrders(t, js, jetstream.InterestPolicy)
	assert.Zero(t, giveUp(t, js, "orders.dead"))
	assert.Equal(t, 1, logged.Count("$JS.API.CONSUMER.LIST.<stream>"))
}

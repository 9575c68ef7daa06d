package consumers_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/IBM/sarama"
	cekafka "github.com/cloudevents/sdk-go/protocol/kafka_sarama/v2"
	cenats "github.com/cloudevents/sdk-go/protocol/nats_jetstream/v2"
	"github.com/cloudevents/sdk-go/v2/binding"
	"github.com/cloudevents/sdk-go/v2/event"
	cehttp "github.com/cloudevents/sdk-go/v2/protocol/http"
	"github.com/countersign/countersign/brokers/kafka"
	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/relay"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
)

var placed = relay.Message{Kind: "orders.placed", Key: "42", Payload: []byte(`{"id":"42"}`)}

// checkEvent checks that the SDK reads a message as the event for placed, with this id.
func checkEvent(t *testing.T, m binding.MessageReader, id string) {
	t.Helper()
	e, err := binding.ToEvent(t.Context(), m)
	require.NoError(t, err)
	require.NoError(t, e.Validate())
	assert.Equal(t, id, e.ID())
	assert.Equal(t, "orders.placed", e.Type())
	assert.Equal(t, "/shop", e.Source())
	assert.Equal(t, event.ApplicationJSON, e.DataContentType())
	var order struct{ ID string }
	require.NoError(t, e.DataAs(&order))
	assert.Equal(t, "42", order.ID)
}

func TestCloudEventsOnKafka(t *testing.T) {
	t.Parallel()
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, placed.Kind))
	require.NoError(t, err)
	t.Cleanup(cluster.Close)
	producer, err := kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...))
	require.NoError(t, err)
	t.Cleanup(producer.Close)

	publisher := kafka.New(producer, kafka.Options{
		Prepare: func(_ context.Context, p relay.Publication, r *kgo.Record) error {
			r.Headers = []kgo.RecordHeader{
				{Key: "content-type", Value: []byte("application/json")},
				{Key: "ce_specversion", Value: []byte("1.0")},
				{Key: "ce_source", Value: []byte("/shop")},
				{Key: "ce_type", Value: []byte(p.Effect.Kind)},
				{Key: "ce_id", Value: []byte(p.ID)},
			}
			return nil
		},
	})
	sendThrough(t, publisher, placed)

	consumer, err := sarama.NewConsumer(cluster.ListenAddrs(), nil)
	require.NoError(t, err)
	defer func() { assert.NoError(t, consumer.Close()) }()
	partition, err := consumer.ConsumePartition(placed.Kind, 0, sarama.OffsetOldest)
	require.NoError(t, err)
	defer func() { assert.NoError(t, partition.Close()) }()
	m := cekafka.NewMessageFromConsumerMessage(receive(t, partition.Messages()))
	checkEvent(t, m, string(m.Headers["countersign-id"])) // the SDK keeps the names in lower case
}

func TestCloudEventsOnJetStream(t *testing.T) {
	t.Parallel()
	s, err := server.NewServer(&server.Options{
		Host: "127.0.0.1", Port: -1, JetStream: true, StoreDir: t.TempDir(), NoLog: true, NoSigs: true,
	})
	require.NoError(t, err)
	s.Start()
	t.Cleanup(s.Shutdown)
	require.True(t, s.ReadyForConnections(patience))
	nc, err := nats.Connect(s.ClientURL(), nats.Timeout(patience))
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(patience))
	require.NoError(t, err)
	stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "orders", Subjects: []string{"orders.>"}})
	require.NoError(t, err)

	publisher := natsjetstream.New(js, natsjetstream.Options{
		Prepare: func(_ context.Context, p relay.Publication, m *nats.Msg) error {
			m.Header.Set("ce-datacontenttype", "application/json")
			m.Header.Set("ce-specversion", "1.0")
			m.Header.Set("ce-source", "/shop")
			m.Header.Set("ce-type", p.Effect.Kind)
			m.Header.Set("ce-id", p.ID)
			return nil
		},
	})
	sendThrough(t, publisher, placed)

	consumer, err := stream.OrderedConsumer(t.Context(), jetstream.OrderedConsumerConfig{})
	require.NoError(t, err)
	msg, err := consumer.Next(jetstream.FetchMaxWait(patience))
	require.NoError(t, err)
	m := cenats.NewMessage(&nats.Msg{Subject: msg.Subject(), Header: msg.Headers(), Data: msg.Data()})
	checkEvent(t, m, msg.Headers().Get(jetstream.MsgIDHeader))
}

func TestCloudEventsOverHTTP(t *testing.T) {
	t.Parallel()
	events := make(chan *event.Event, 1)
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		e, err := cehttp.NewEventFromHTTPRequest(r)
		if assert.NoError(t, err) {
			assert.Contains(t, r.Header.Get("Idempotency-Key"), e.ID())
		}
		events <- e
	}))
	t.Cleanup(receiver.Close)
	webhookURL := receiver.URL

	publisher := relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
		webhook := relay.HTTPPublisher{URL: webhookURL, Header: http.Header{
			"Content-Type":   {"application/json"},
			"Ce-Specversion": {"1.0"},
			"Ce-Source":      {"/shop"},
			"Ce-Type":        {p.Effect.Kind},
			"Ce-Id":          {p.ID},
		}}
		return webhook.Publish(ctx, p)
	})
	sendThrough(t, publisher, placed)

	e := receive(t, events)
	require.NotNil(t, e)
	checkEvent(t, binding.ToMessage(e), e.ID())
}

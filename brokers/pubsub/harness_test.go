package pubsub_test

import (
	"context"
	"testing"

	gcppubsub "cloud.google.com/go/pubsub/v2"
	"cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"cloud.google.com/go/pubsub/v2/pstest"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/pubsub"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/require"
	"google.golang.org/api/option"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"
)

type texts = map[string]string

// newClient returns a client with default settings that knows only this address, and has no credentials.
func newClient(address string, options ...grpc.DialOption) (*gcppubsub.Client, error) {
	options = append(options, grpc.WithNoProxy(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	conn, err := grpc.NewClient("passthrough:///"+address, options...)
	if err != nil {
		return nil, err
	}
	return gcppubsub.NewClient(context.Background(), "p", option.WithGRPCConn(conn), option.WithEndpoint(address),
		option.WithoutAuthentication(), option.WithTelemetryDisabled())
}

func connect(tb testing.TB, address string) (*gcppubsub.Client, *layer) {
	l := &layer{counts: map[string]int{}}
	client, err := newClient(address, grpc.WithUnaryInterceptor(l.intercept))
	require.NoError(tb, err)
	tb.Cleanup(func() { _ = client.Close() })
	return client, l
}

// A server is a pstest of one test.
type server struct {
	testing.TB
	pstest *pstest.Server
	client *gcppubsub.Client
	layer  *layer
}

func newServer(tb testing.TB) *server {
	s := &server{TB: tb, pstest: pstest.NewServerWithAddress("127.0.0.1:0")}
	tb.Cleanup(func() { _ = s.pstest.Close() })
	s.client, s.layer = connect(tb, s.pstest.Addr)
	return s
}

// A queue is a topic and a subscription with the same id.
type queue struct {
	*server
	id     string
	config *pubsubpb.Subscription
}

func topicName(id string) string { return "projects/p/topics/" + id }

func (s *server) newTopic(id string) {
	_, err := s.pstest.GServer.CreateTopic(s.Context(), &pubsubpb.Topic{Name: topicName(id)})
	require.NoError(s, err)
}

// newQueue takes the other settings from config, which can be nil.
func (s *server) newQueue(id string, config *pubsubpb.Subscription) *queue {
	q := &queue{server: s, id: id, config: &pubsubpb.Subscription{Name: "projects/p/subscriptions/" + id, Topic: topicName(id), AckDeadlineSeconds: 60}}
	if config != nil {
		proto.Merge(q.config, config)
	}
	s.newTopic(id)
	require.NoError(s, q.subscribe(s.Context()))
	return q
}

func (q *queue) subscribe(ctx context.Context) error {
	_, err := q.pstest.GServer.CreateSubscription(ctx, proto.CloneOf(q.config))
	return err
}

func (q *queue) unsubscribe(ctx context.Context) error {
	_, err := q.pstest.GServer.DeleteSubscription(ctx, &pubsubpb.DeleteSubscriptionRequest{Subscription: q.config.Name})
	return err
}

func policyTo(id string, attempts int32) *pubsubpb.Subscription {
	return &pubsubpb.Subscription{DeadLetterPolicy: &pubsubpb.DeadLetterPolicy{DeadLetterTopic: topicName(id), MaxDeliveryAttempts: attempts}}
}

// send publishes past the layer, as another program or Pub/Sub itself does.
func (q *queue) send(ctx context.Context, orderingKey string, data []byte, attributes texts) error {
	msg := &pubsubpb.PubsubMessage{Data: data, Attributes: attributes, OrderingKey: orderingKey}
	_, err := q.pstest.GServer.Publish(ctx, &pubsubpb.PublishRequest{Topic: q.config.Topic, Messages: []*pubsubpb.PubsubMessage{msg}})
	return err
}

// sendKeys sends messages whose data are their key.
func (q *queue) sendKeys(orderingKey string, keys ...string) {
	for _, key := range keys {
		require.NoError(q, q.send(q.Context(), orderingKey, []byte(key), texts{pubsub.HeaderID: key}))
	}
}

// published returns what pstest has got for the topic.
func (q *queue) published() []*pstest.Message {
	var messages []*pstest.Message
	for _, m := range q.pstest.Messages() {
		if m.Topic == q.config.Topic {
			messages = append(messages, m)
		}
	}
	return messages
}

// backlog counts the messages that are not acknowledged.
func (q *queue) backlog(context.Context) (int, error) {
	left := 0
	for _, m := range q.published() {
		if m.Acks == 0 {
			left++
		}
	}
	return left, nil
}

func (q *queue) size() int {
	n, _ := q.backlog(q.Context())
	return n
}

func (q *queue) awaitEmpty() {
	q.Helper()
	pulltest.Await(q, "all acknowledgments", func() bool { return q.size() == 0 })
}

var dropRejected = pubsub.SourceOptions{DropRejected: true}

func (q *queue) source(o pubsub.SourceOptions) ack.Source { return pubsub.Source(q.client, q.id, o) }

func publisherTo(client *gcppubsub.Client, topic string) *pubsub.Publisher {
	return pubsub.New(client, pubsub.Options{Topic: func(relay.Publication) string { return topic }})
}

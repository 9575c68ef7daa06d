package watermill_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	wmnats "github.com/ThreeDotsLabs/watermill-nats/v2/pkg/nats"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/watermill"
	"github.com/countersign/countersign/brokertest"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/relay"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"
)

// GoChannel outlives no process and has no restart, so these tests use Watermill's client for NATS JetStream.

// patience only ends a test that hangs.
const patience = 2 * time.Minute

// A node is a server of a test's own.
type node struct {
	tb     testing.TB
	folder string
	server *server.Server
}

func newNode(tb testing.TB) *node {
	tb.Helper()
	n := &node{tb: tb, folder: tb.TempDir()}
	n.start(server.RANDOM_PORT)
	tb.Cleanup(n.stop)
	return n
}

func (n *node) start(port int) {
	var err error
	n.server, err = server.NewServer(&server.Options{Host: "127.0.0.1", Port: port, JetStream: true, StoreDir: n.folder, NoLog: true, NoSigs: true})
	require.NoError(n.tb, err)
	n.server.Start()
	require.True(n.tb, n.server.ReadyForConnections(patience))
}

func (n *node) stop() {
	n.server.Shutdown()
	n.server.WaitForShutdown()
}

func (n *node) restart(_ context.Context, whileDown func()) error {
	port := n.server.Addr().(*net.TCPAddr).Port
	n.stop()
	whileDown()
	n.start(port)
	return nil
}

type client struct {
	tb        testing.TB
	conn      *nats.Conn
	js        nats.JetStreamContext
	publisher message.Publisher
}

func dial(tb testing.TB, address string) *client {
	tb.Helper()
	c := &client{tb: tb}
	var err error
	// Without a buffer, a publication fails at once while the server is away. Watermill would ignore the end of its context.
	c.conn, err = nats.Connect(address, nats.Timeout(patience), nats.MaxReconnects(-1), nats.ReconnectWait(20*time.Millisecond), nats.ReconnectBufSize(-1))
	require.NoError(tb, err)
	tb.Cleanup(c.conn.Close)
	wait := nats.MaxWait(20 * time.Second)
	c.js, err = c.conn.JetStream(wait)
	require.NoError(tb, err)
	c.publisher, err = wmnats.NewPublisherWithNatsConn(c.conn, wmnats.PublisherPublishConfig{
		Marshaler: &wmnats.NATSMarshaler{}, SubjectCalculator: wmnats.DefaultSubjectCalculator, JetStream: wmnats.JetStreamConfig{ConnectOptions: []nats.JSOpt{wait}},
	}, nil)
	require.NoError(tb, err)
	return c
}

func (c *client) publisherTo(name string) relay.Publisher {
	return watermill.New(c.publisher, watermill.Options{Topic: func(relay.Publication) string { return name }})
}

// A topic is a stream with one subject and one consumer, all of the same name.
type topic struct {
	*client
	name   string
	config nats.ConsumerConfig
}

func (c *client) newTopic(name string, ackWait time.Duration, maxAckPending int) *topic {
	q := &topic{client: c, name: name, config: nats.ConsumerConfig{
		Durable: name, DeliverSubject: "deliver." + name, DeliverGroup: name, AckPolicy: nats.AckExplicitPolicy, AckWait: ackWait, MaxAckPending: maxAckPending,
	}}
	_, err := c.js.AddStream(&nats.StreamConfig{Name: name, Retention: nats.WorkQueuePolicy})
	require.NoError(c.tb, err)
	_, err = c.js.AddConsumer(name, &q.config)
	require.NoError(c.tb, err)
	return q
}

// subscribe returns a channel with up to inFlight unanswered messages.
func (c *client) subscribe(name string, inFlight int) (<-chan *message.Message, message.Subscriber) {
	subscriber, err := wmnats.NewSubscriberWithNatsConn(c.conn, wmnats.SubscriberSubscriptionConfig{
		SubscribersCount: inFlight, QueueGroupPrefix: name,
		JetStream: wmnats.JetStreamConfig{DurablePrefix: name, SubscribeOptions: []nats.SubOpt{nats.Bind(name, name), nats.ManualAck()}, ConnectOptions: []nats.JSOpt{nats.MaxWait(20 * time.Second)}},
	}, nil)
	require.NoError(c.tb, err)
	messages, err := subscriber.Subscribe(c.tb.Context(), name)
	require.NoError(c.tb, err)
	return messages, subscriber
}

func (c *client) source(name string) ack.Source {
	messages, _ := c.subscribe(name, brokerrun.InFlight)
	return watermill.Source(messages, watermill.SourceOptions{DropRejected: true})
}

func (q *topic) publish(_ context.Context, key string, payload []byte) error {
	return q.publisher.Publish(q.name, message.NewMessage(key, payload))
}

func (q *topic) backlog(context.Context) (int, error) {
	info, err := q.js.StreamInfo(q.name)
	if err != nil {
		return 0, err
	}
	return int(info.State.Msgs), nil //nolint:gosec // it is small
}

func TestSourceOnNATS(t *testing.T) {
	tier.Thorough(t)
	t.Parallel()
	brokertest.Run(t, brokertest.Harness{
		Broker: "nats-server " + server.VERSION, Client: "watermill-nats", Parallel: true, OrdersKeys: true, // without a Lease, because Watermill extends nothing
		DescribesMessages: true,
		New: func(t *testing.T) brokertest.Queue {
			t.Helper()
			n := newNode(t)
			c := dial(t, n.server.ClientURL())
			q := c.newTopic("orders", 5*time.Second, 1)
			messages, subscriber := c.subscribe(q.name, 1)
			return brokertest.Queue{
				Publish: q.publish,
				Source: func() ack.Source {
					return watermill.Source(messages, watermill.SourceOptions{Topic: q.name, DropRejected: true})
				},
				PublishWithHeaders: func(_ context.Context, key string, payload []byte, headers map[string]string) error {
					msg := message.NewMessage(key, payload)
					msg.Metadata = headers
					return c.publisher.Publish(q.name, msg)
				},
				Subject: q.name,
				PublishWithoutKey: func(_ context.Context, payload []byte) error {
					_, err := c.js.Publish(q.name, payload)
					return err
				},
				PublishWithVersion: func(_ context.Context, key string, payload []byte, version uint32) error {
					msg := message.NewMessage(key, payload)
					msg.Metadata.Set(watermill.MetadataSchemaVersion, fmt.Sprint(version))
					return c.publisher.Publish(q.name, msg)
				},
				LimitDeliveries: func(_ context.Context, limit int) error {
					q.config.MaxDeliver = limit
					_, err := c.js.UpdateConsumer(q.name, &q.config)
					return err
				},
				Close: func(context.Context) error {
					defer c.conn.Close()
					return subscriber.Close()
				},
				Backlog: q.backlog,
				Restart: func(ctx context.Context, whileDown func()) error {
					return n.restart(ctx, func() {
						require.Eventually(t, c.conn.IsReconnecting, patience, time.Millisecond)
						whileDown()
					})
				},
				SourceWithoutDeadLetters: func() ack.Source { return watermill.Source(messages, watermill.SourceOptions{}) },
				Publisher:                func() relay.Publisher { return c.publisherTo(q.name) },
				UnroutedPublisher:        func() relay.Publisher { return c.publisherTo("nowhere") },
			}
		},
	})
}

func TestKilledConsumersLoseNothing(t *testing.T) {
	tier.Thorough(t)
	t.Parallel()
	brokerrun.KillConsumers(t, brokerrun.Broker{
		Create: func(t *testing.T) (string, brokertest.Queue, brokertest.Queue) {
			t.Helper()
			address := newNode(t).server.ClientURL()
			c := dial(t, address)
			in := c.newTopic("in", 2*time.Second, 500)
			out := c.newTopic("out", patience, 500)
			return address, brokertest.Queue{Publish: in.publish, Backlog: in.backlog}, brokertest.Queue{Source: func() ack.Source { return c.source(out.name) }}
		},
		Join: func(t *testing.T, address string) (ack.Source, relay.Publisher) {
			t.Helper()
			c := dial(t, address)
			return c.source("in"), c.publisherTo("out")
		},
	})
}

func BenchmarkOnce(b *testing.B) {
	brokerrun.CompareWithLoop(b, func(b *testing.B) brokerrun.Contest {
		b.Helper()
		q := dial(b, newNode(b).server.ClientURL()).newTopic("orders", patience, 500)
		return brokerrun.Contest{Publish: q.publish, Source: func() ack.Source { return q.source(q.name) }, Backlog: q.backlog, Loop: q.loop}
	})
}

func (q *topic) loop(ctx context.Context, handle func(ctx context.Context, key string, payload []byte) error) error {
	messages, _ := q.subscribe(q.name, brokerrun.InFlight)
	var handlers sync.WaitGroup
	for range brokerrun.InFlight {
		handlers.Go(func() {
			for {
				select {
				case msg := <-messages:
					if handle(ctx, msg.UUID, msg.Payload) == nil {
						msg.Ack()
					}
				case <-ctx.Done():
					return
				}
			}
		})
	}
	handlers.Wait()
	return ctx.Err()
}

package natsjetstream_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/brokertest"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/relay"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
)

// A node is a server of a test's own, with a client.
type node struct {
	folder string
	server *server.Server
	js     jetstream.JetStream
}

func newNode(tb testing.TB) *node {
	tb.Helper()
	n := &node{folder: tb.TempDir()}
	n.server = startServer(n.folder, -1)
	tb.Cleanup(func() {
		n.server.Shutdown()
		n.server.WaitForShutdown()
	})
	n.js = dial(tb, n.server.ClientURL())
	return n
}

func dial(tb testing.TB, address string) jetstream.JetStream {
	tb.Helper()
	nc, err := nats.Connect(address, nats.Timeout(patience), nats.MaxReconnects(-1), nats.ReconnectWait(20*time.Millisecond), nats.ReconnectJitter(0, 0))
	require.NoError(tb, err)
	tb.Cleanup(nc.Close)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(patience))
	require.NoError(tb, err)
	return js
}

func (n *node) restart(_ context.Context, whileDown func()) error {
	port := n.server.Addr().(*net.TCPAddr).Port
	n.server.Shutdown()
	n.server.WaitForShutdown()
	whileDown()
	n.server = startServer(n.folder, port)
	return nil
}

// A topic is a stream with one subject and one consumer, all of the same name.
type topic struct {
	js       jetstream.JetStream
	name     string
	config   jetstream.ConsumerConfig
	consumer jetstream.Consumer
}

func newTopic(tb testing.TB, js jetstream.JetStream, name string, config jetstream.ConsumerConfig) *topic {
	tb.Helper()
	config.Durable = name
	q := &topic{js: js, name: name, config: config}
	require.NoError(tb, q.create(tb.Context(), jetstream.FileStorage))
	return q
}

func (q *topic) create(ctx context.Context, storage jetstream.StorageType) error {
	// A work queue deletes what is acknowledged or rejected, so it hides no loss.
	if _, err := q.js.CreateStream(ctx, jetstream.StreamConfig{Name: q.name, Storage: storage, Retention: jetstream.WorkQueuePolicy}); err != nil {
		return err
	}
	return q.configure(ctx)
}

func (q *topic) configure(ctx context.Context) (err error) {
	q.consumer, err = q.js.CreateOrUpdateConsumer(ctx, q.name, q.config)
	return err
}

func (q *topic) delete(ctx context.Context) error { return q.js.DeleteStream(ctx, q.name) }

func (q *topic) publish(ctx context.Context, key string, payload []byte) error {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second) // a request can be lost with its connection
	defer cancel()
	_, err := q.js.Publish(ctx, q.name, payload, jetstream.WithMsgID(key))
	return err
}

func (q *topic) backlog(ctx context.Context) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	stream, err := q.js.Stream(ctx, q.name)
	if err != nil {
		return 0, err
	}
	return int(stream.CachedInfo().State.Msgs), nil //nolint:gosec // it is small
}

func (q *topic) source() ack.Source {
	return natsjetstream.Source(q.consumer, natsjetstream.SourceOptions{DropRejected: true})
}

func publisherTo(js jetstream.JetStream, subject string) relay.Publisher {
	return natsjetstream.New(js, natsjetstream.Options{Subject: func(relay.Publication) string { return subject }})
}

func TestSource(t *testing.T) {
	t.Parallel()
	brokertest.Run(t, brokertest.Harness{
		Lease: 500 * time.Millisecond, Idle: 2500 * time.Millisecond, Parallel: true, OrdersKeys: true, DescribesMessages: true,
		Broker: "nats-server " + server.VERSION + ", one server, file storage, explicit acknowledgments", Client: "nats.go " + nats.Version,
		NewWithLease: func(t *testing.T, lease time.Duration) brokertest.Queue {
			t.Helper()
			n := newNode(t)
			q := newTopic(t, n.js, "orders", jetstream.ConsumerConfig{AckWait: lease})
			return brokertest.Queue{
				Publish:           q.publish,
				Source:            q.source,
				PublishWithoutKey: func(ctx context.Context, payload []byte) error { return q.publish(ctx, "", payload) },
				PublishWithVersion: func(ctx context.Context, key string, payload []byte, version uint32) error {
					header := nats.Header{natsjetstream.HeaderSchemaVersion: {fmt.Sprint(version)}}
					_, err := n.js.PublishMsg(ctx, &nats.Msg{Subject: q.name, Data: payload, Header: header}, jetstream.WithMsgID(key))
					return err
				},
				PublishWithHeaders: func(ctx context.Context, key string, payload []byte, headers map[string]string) error {
					msg := &nats.Msg{Subject: q.name, Data: payload, Header: nats.Header{}}
					for name, value := range headers {
						msg.Header.Set(name, value)
					}
					_, err := n.js.PublishMsg(ctx, msg, jetstream.WithMsgID(key))
					return err
				},
				Subject: q.name,
				Recreate: func(ctx context.Context) error {
					if err := q.delete(ctx); err != nil {
						return err
					}
					return q.create(ctx, jetstream.MemoryStorage) // see inbox.recreate
				},
				LimitDeliveries: func(ctx context.Context, limit int) error {
					q.config.MaxDeliver = limit
					return q.configure(ctx)
				},
				Close: func(context.Context) error {
					n.js.Conn().Close()
					return nil
				},
				Backlog:                  q.backlog,
				Restart:                  n.restart,
				SourceWithoutDeadLetters: func() ack.Source { return natsjetstream.Source(q.consumer, natsjetstream.SourceOptions{}) },
				Publisher:                func() relay.Publisher { return publisherTo(n.js, q.name) },
				UnroutedPublisher:        func() relay.Publisher { return publisherTo(n.js, "nowhere") },
				MaxBytes:                 maxPayload,
			}
		},
	})
}

func TestKilledConsumersLoseNothing(t *testing.T) {
	t.Parallel()
	brokerrun.KillConsumers(t, brokerrun.Broker{
		Create: func(t *testing.T) (string, brokertest.Queue, brokertest.Queue) {
			t.Helper()
			n := newNode(t)
			in := newTopic(t, n.js, "in", jetstream.ConsumerConfig{AckWait: 2 * time.Second})
			out := newTopic(t, n.js, "out", jetstream.ConsumerConfig{})
			return n.server.ClientURL(), brokertest.Queue{Publish: in.publish, Backlog: in.backlog}, brokertest.Queue{Source: out.source}
		},
		Join: func(t *testing.T, address string) (ack.Source, relay.Publisher) {
			t.Helper()
			js := dial(t, address)
			consumer, err := js.Consumer(t.Context(), "in", "in")
			require.NoError(t, err)
			return natsjetstream.Source(consumer, natsjetstream.SourceOptions{}), publisherTo(js, "out")
		},
	})
}

func BenchmarkOnce(b *testing.B) {
	brokerrun.CompareWithLoop(b, func(b *testing.B) brokerrun.Contest {
		b.Helper()
		q := newTopic(b, newNode(b).js, "orders", jetstream.ConsumerConfig{})
		return brokerrun.Contest{Publish: q.publish, Source: q.source, Backlog: q.backlog, Loop: q.loop}
	})
}

// loop has the client's own prefetching of 500 messages, and a fixed number of goroutines.
func (q *topic) loop(ctx context.Context, handle func(ctx context.Context, key string, payload []byte) error) error {
	messages := make(chan jetstream.Msg)
	consuming, err := q.consumer.Consume(func(msg jetstream.Msg) {
		select {
		case messages <- msg:
		case <-ctx.Done():
		}
	})
	if err != nil {
		return err
	}
	defer consuming.Stop()
	var handlers sync.WaitGroup
	for range brokerrun.InFlight {
		handlers.Go(func() {
			for {
				select {
				case msg := <-messages:
					if handle(ctx, msg.Headers().Get(jetstream.MsgIDHeader), msg.Data()) == nil {
						_ = msg.DoubleAck(ctx)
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

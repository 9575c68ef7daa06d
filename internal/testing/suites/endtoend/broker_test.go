package endtoend

import (
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
)

const (
	streamName   = "orders"
	consumerName = "shop"
)

// A broker is a JetStream server with a work queue, which deletes each message that is acknowledged
// or rejected. The payload of a message is its number in the stream.
type broker struct {
	t         *testing.T
	url       string
	js        jetstream.JetStream
	stream    jetstream.Stream
	consumer  jetstream.Consumer
	published uint64
}

func startBroker(t *testing.T) *broker {
	t.Helper()
	s, err := server.NewServer(&server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, JetStream: true, StoreDir: t.TempDir(), NoLog: true, NoSigs: true})
	require.NoError(t, err)
	s.Start()
	t.Cleanup(s.Shutdown)
	require.True(t, s.ReadyForConnections(time.Minute))
	b := &broker{t: t, url: s.ClientURL()}
	conn, err := nats.Connect(b.url)
	require.NoError(t, err)
	t.Cleanup(conn.Close)
	b.js, err = jetstream.New(conn, jetstream.WithDefaultTimeout(time.Minute))
	require.NoError(t, err)
	b.stream, err = b.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: streamName, Retention: jetstream.WorkQueuePolicy})
	require.NoError(t, err)
	b.consumer, err = b.stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: consumerName, AckWait: 2 * time.Second})
	require.NoError(t, err)
	return b
}

func (b *broker) publish(count int) {
	for range count {
		b.published++
		_, err := b.js.Publish(b.t.Context(), streamName, strconv.AppendUint(nil, b.published, 10))
		require.NoError(b.t, err)
	}
}

// awaitBacklog returns when the broker has no more messages than this.
func (b *broker) awaitBacklog(most uint64) {
	clusters.Await(b.t, "acknowledgments", func() bool {
		info, err := b.stream.Info(b.t.Context())
		require.NoError(b.t, err)
		return info.State.Msgs <= most
	})
}

// deliveries returns how many there were, with the repeated ones.
func (b *broker) deliveries() uint64 {
	info, err := b.consumer.Info(b.t.Context())
	require.NoError(b.t, err)
	return info.Delivered.Consumer
}

// gone returns the payloads of the messages that the broker will never deliver again.
func (b *broker) gone() (ids []string) {
	for number := uint64(1); number <= b.published; number++ {
		_, err := b.stream.GetMsg(b.t.Context(), number)
		if errors.Is(err, jetstream.ErrMsgNotFound) {
			ids = append(ids, strconv.FormatUint(number, 10))
			continue
		}
		require.NoError(b.t, err)
	}
	return ids
}

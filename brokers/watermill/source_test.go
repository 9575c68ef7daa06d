package watermill_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/gochannel"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/watermill"
	"github.com/countersign/countersign/brokertest"
	"github.com/stretchr/testify/require"
)

func TestSource(t *testing.T) {
	t.Parallel()
	brokertest.Run(t, brokertest.Harness{Broker: "Watermill's GoChannel, in memory", Parallel: true, New: func(t *testing.T) brokertest.Queue {
		t.Helper()
		broker := gochannel.NewGoChannel(gochannel.Config{BlockPublishUntilSubscriberAck: true}, nil) // else it changes their order
		published := make(chan *message.Message, 10)
		t.Cleanup(func() { close(published) })
		go func() {
			for msg := range published {
				_ = broker.Publish("topic", msg)
			}
		}()
		messages, err := broker.Subscribe(t.Context(), "topic")
		require.NoError(t, err)
		return brokertest.Queue{
			Publish: func(_ context.Context, key string, payload []byte) error {
				published <- message.NewMessage(key, payload)
				return nil
			},
			PublishWithoutKey: func(_ context.Context, payload []byte) error {
				published <- message.NewMessage("", payload)
				return nil
			},
			PublishWithVersion: func(_ context.Context, key string, payload []byte, version uint32) error {
				msg := message.NewMessage(key, payload)
				msg.Metadata.Set(watermill.MetadataSchemaVersion, fmt.Sprint(version))
				published <- msg
				return nil
			},
			PublishWithHeaders: func(_ context.Context, key string, payload []byte, headers map[string]string) error {
				msg := message.NewMessage(key, payload)
				msg.Metadata = headers
				published <- msg
				return nil
			},
			Close:  func(context.Context) error { return broker.Close() },
			Source: func() ack.Source { return watermill.Source(messages, watermill.SourceOptions{DropRejected: true}) }, // the consumers share the channel
		}
	}})
}

func TestSourceEndsWithItsChannel(t *testing.T) {
	messages := make(chan *message.Message)
	close(messages)
	_, err := watermill.Source(messages, watermill.SourceOptions{}).Receive(t.Context())
	require.ErrorIs(t, err, countersign.ErrClosed)
}

func TestMessageWithoutUUID(t *testing.T) {
	messages := make(chan *message.Message, 1)
	msg := message.NewMessage("", []byte("order-1"))
	messages <- msg
	_, err := watermill.Source(messages, watermill.SourceOptions{}).Receive(t.Context())
	require.ErrorIs(t, err, countersign.ErrRefused)
	require.ErrorContains(t, err, "SourceOptions.Key")
	require.False(t, msg.Ack(), "it must have been given back")

	messages <- msg.Copy()
	byPayload := watermill.SourceOptions{Key: func(msg *message.Message) string { return string(msg.Payload) }}
	d, err := watermill.Source(messages, byPayload).Receive(t.Context())
	require.NoError(t, err)
	require.Equal(t, ack.Message{ID: "order-1", Key: "order-1", Payload: msg.Payload, KeyIsCustom: true}, d.Message())
}

func TestFlushEndsTheDelayOfANack(t *testing.T) {
	messages := make(chan *message.Message, 1)
	msg := message.NewMessage("a", nil)
	messages <- msg
	source := watermill.Source(messages, watermill.SourceOptions{}).(ack.BufferedSource)
	d, err := source.Receive(t.Context())
	require.NoError(t, err)
	require.NoError(t, d.Nack(t.Context(), "not now", time.Hour))
	require.NoError(t, source.Flush(t.Context()))
	require.False(t, msg.Ack(), "it must have been given back")
}

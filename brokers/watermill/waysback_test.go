package watermill_test

import (
	"context"
	"testing"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/gochannel"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/watermill"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/require"
)

func TestWaysBack(t *testing.T) {
	t.Parallel()
	brokerrun.RunWaysBack(t, brokerrun.WaysBack[*sharedTopic]{
		New:       func(t *testing.T, _ brokerrun.Letter) *sharedTopic { return newSharedTopic(t) },
		HasTopics: true,
	})
}

// A sharedTopic is a [brokerrun.Topic] on a GoChannel. Its messages have no time of publication.
type sharedTopic struct {
	t             *testing.T
	broker        *gochannel.GoChannel
	subscriptions map[string]<-chan *message.Message // by consumer
}

func newSharedTopic(t *testing.T) *sharedTopic {
	o := &sharedTopic{t: t, broker: gochannel.NewGoChannel(gochannel.Config{}, nil), subscriptions: map[string]<-chan *message.Message{}}
	t.Cleanup(func() { _ = o.broker.Close() })
	return o
}

// subscribe returns a channel that stays open until the consumers have ended.
func (o *sharedTopic) subscribe(topic string) <-chan *message.Message {
	messages, err := o.broker.Subscribe(context.WithoutCancel(o.t.Context()), topic)
	require.NoError(o.t, err)
	return messages
}

var keyFunctions = map[brokerrun.KeyRule]func(*message.Message) string{
	brokerrun.KindAndID:  func(msg *message.Message) string { return "placed/" + msg.UUID },
	brokerrun.PayloadKey: func(msg *message.Message) string { return string(msg.Payload) },
	brokerrun.NoKey:      func(*message.Message) string { return "" },
}

func (o *sharedTopic) send(msg *message.Message) {
	require.NoError(o.t, o.broker.Publish("orders", msg))
}

func (o *sharedTopic) Publish(id string, payload []byte) { o.send(message.NewMessage(id, payload)) }

func (o *sharedTopic) Source(consumer string, key brokerrun.KeyRule) ack.Source {
	if o.subscriptions[consumer] == nil {
		o.subscriptions[consumer] = o.subscribe("orders")
	}
	return watermill.Source(o.subscriptions[consumer], watermill.SourceOptions{Key: keyFunctions[key]})
}

func TestLetterOfAnOlderReleaseKeepsItsKey(t *testing.T) {
	for _, c := range []struct {
		key        brokerrun.KeyRule
		uuid, want string
	}{
		{brokerrun.DefaultKey, "random", "placed/event-1"},
		{brokerrun.KindAndID, "placed/event-1", "placed/event-1"},
		{brokerrun.KindAndID, "event-1", "placed/event-1"},
		{brokerrun.KindAndID, "event-2", "placed/event-2"},
	} {
		o := newSharedTopic(t)
		source := o.Source(brokerrun.FirstConsumer, c.key)
		letter := message.NewMessage(c.uuid, nil)
		letter.Metadata = message.Metadata{"Countersign-Id": "placed/event-1", "Countersign-Sender-Id": "event-1", "Countersign-Reason": "failed"}
		o.send(letter)
		m := pulltest.Receive(t, source).Message()
		require.Equal(t, c.want, m.Key)
		require.True(t, m.WasDeadLetter)
	}
}

func TestEqualMessagesWithoutUUIDsAreTwoLetters(t *testing.T) {
	o := newSharedTopic(t)
	c := pulltest.Consume(t, o.Source(brokerrun.FirstConsumer, brokerrun.DefaultKey), ack.Options{}, nil)
	o.Publish("", []byte("refill"))
	o.Publish("", []byte("refill"))
	o.Publish("event-1", nil)
	c.AwaitHandled(1)
	pulltest.Await(t, "both refusals", func() bool { return len(c.Refusals()) == 2 })
}

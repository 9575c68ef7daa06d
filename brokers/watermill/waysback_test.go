package watermill_test

import (
	"cmp"
	"context"
	"testing"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/gochannel"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/watermill"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/require"
)

func TestWaysBack(t *testing.T) {
	t.Parallel()
	brokerrun.RunWaysBack(t, brokerrun.WaysBack[*sharedTopic]{
		New:       newSharedTopic,
		HasTopics: true,
		Ways: []brokerrun.Way[*sharedTopic]{
			{Name: "with its key", Letter: brokerrun.OurLetter, Send: (*sharedTopic).sendWithItsKey},
			{Name: "with the sender's id", Letter: brokerrun.OurLetter, Send: (*sharedTopic).sendWithSendersID},
		},
		Exceptions: []brokerrun.Exception{
			{
				Way: "with its key", Keys: []brokerrun.KeyRule{brokerrun.PayloadKey}, Neighbour: brokerrun.KindAndID,
				Reason:  "its Key reads the first consumer's key as the UUID, which looks like an operator's new key",
				Warning: brokerrun.WarnsOfNeighbours,
			},
			{
				Way: "with its key", Keys: []brokerrun.KeyRule{brokerrun.KindAndID, brokerrun.PayloadKey}, Neighbour: brokerrun.DefaultKey,
				Reason:  "a message doesn't know its topic, so the neighbour can't tell that it is no reader of dead letters",
				Warning: brokerrun.WarnsOfDefaultNeighbours,
			},
		},
	})
}

// A sharedTopic is a [brokerrun.Topic] on a GoChannel. Its messages have no time of publication.
type sharedTopic struct {
	t       *testing.T
	broker  *gochannel.GoChannel
	letters <-chan *message.Message
	letter  brokerrun.Letter
}

func newSharedTopic(t *testing.T, letter brokerrun.Letter) *sharedTopic {
	o := &sharedTopic{t: t, broker: gochannel.NewGoChannel(gochannel.Config{}, nil), letter: letter}
	t.Cleanup(func() { _ = o.broker.Close() })
	o.letters = o.subscribe("dead")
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
}

func (o *sharedTopic) send(msg *message.Message) {
	require.NoError(o.t, o.broker.Publish("orders", msg))
}

func (o *sharedTopic) Publish(id string, payload []byte) { o.send(message.NewMessage(id, payload)) }

func (o *sharedTopic) Source(consumer string, key brokerrun.KeyRule) ack.Source {
	options := watermill.SourceOptions{Key: keyFunctions[key]}
	if consumer == brokerrun.FirstConsumer && o.letter == brokerrun.OurLetter {
		options.DeadLetter = "dead"
		options.DeadLetterPublisher = o.broker
	}
	return watermill.Source(o.subscribe("orders"), options)
}

func (o *sharedTopic) LetterSource() ack.Source {
	return watermill.Source(o.letters, watermill.SourceOptions{})
}

func (o *sharedTopic) PublishStored(letter ops.DeadLetter) {
	msg := message.NewMessage(letter.Delivery, letter.Body)
	for _, h := range letter.Headers {
		msg.Metadata.Set(h.Name, string(h.Value))
	}
	o.send(msg)
}

func (o *sharedTopic) takeLetter() *message.Message {
	letter := <-o.letters
	letter.Ack()
	return letter.Copy()
}

func (o *sharedTopic) sendWithItsKey() {
	letter := o.takeLetter()
	letter.UUID = letter.Metadata.Get(watermill.MetadataID)
	o.send(letter)
}

func (o *sharedTopic) sendWithSendersID() {
	letter := o.takeLetter()
	letter.UUID = cmp.Or(letter.Metadata.Get(watermill.MetadataSenderID), letter.Metadata.Get(watermill.MetadataID))
	letter.Metadata.Set(watermill.MetadataID, letter.UUID)
	o.send(letter)
}

func TestReturnedLetterCanBeRejectedAgain(t *testing.T) {
	o := newSharedTopic(t, brokerrun.OurLetter)
	brokerrun.CheckSecondLetter(t, o, o.sendWithItsKey)
}

func TestReturnedLetterWithANewUUIDHasANewKey(t *testing.T) {
	o := newSharedTopic(t, brokerrun.OurLetter)
	source := o.Source(brokerrun.FirstConsumer, brokerrun.KindAndID)
	o.Publish("event-1", nil)
	require.NoError(t, pulltest.Receive(t, source).Reject(t.Context(), "on purpose"))
	letter := o.takeLetter()
	letter.UUID = "event-2"
	o.send(letter)
	require.Equal(t, "placed/event-2", pulltest.Receive(t, source).Message().Key)
}

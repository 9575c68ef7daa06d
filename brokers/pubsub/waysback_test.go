package pubsub_test

import (
	"cmp"
	"maps"
	"testing"

	"cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/pubsub"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/require"
)

func TestWaysBack(t *testing.T) {
	t.Parallel()
	brokerrun.RunWaysBack(t, brokerrun.WaysBack[*sharedTopic]{
		New:       newSharedTopic,
		HasTopics: true,
		Ways: []brokerrun.Way[*sharedTopic]{
			{Name: "read where it is", Letter: brokerrun.OurLetter, IsPrivate: true, Send: func(*sharedTopic) {}, Reader: (*sharedTopic).readLetters},
			{Name: "read where it is", Letter: brokerrun.BrokersLetter, IsPrivate: true, Send: (*sharedTopic).exhaust, Reader: (*sharedTopic).readLetters},
			{Name: "with the sender's id", Letter: brokerrun.OurLetter, Send: (*sharedTopic).sendWithSendersID},
			{Name: "to its topic", Letter: brokerrun.BrokersLetter, Send: func(o *sharedTopic) {
				o.exhaust()
				o.sendAsItIs()
			}},
		},
	})
}

// A sharedTopic is a [brokerrun.Topic]. The embedded queue has the first consumer's subscription.
type sharedTopic struct {
	*queue
	dead *queue
}

func newSharedTopic(t *testing.T, letter brokerrun.Letter) *sharedTopic {
	s := newServer(t)
	o := &sharedTopic{dead: s.newQueue("dead", nil)}
	var config *pubsubpb.Subscription
	if letter != brokerrun.StoredLetter {
		config = policyTo("dead", 10)
	}
	o.queue = s.newQueue("orders", config)
	return o
}

var keyFunctions = map[brokerrun.KeyRule]func(*pubsubpb.PubsubMessage) string{
	brokerrun.KindAndID:  func(msg *pubsubpb.PubsubMessage) string { return "placed/" + msg.GetAttributes()[pubsub.HeaderID] },
	brokerrun.PayloadKey: func(msg *pubsubpb.PubsubMessage) string { return string(msg.GetData()) },
	brokerrun.NoKey:      func(*pubsubpb.PubsubMessage) string { return "" },
}

func (o *sharedTopic) Publish(id string, payload []byte) {
	require.NoError(o, o.send(o.Context(), "", payload, texts{pubsub.HeaderID: id}))
}

func (o *sharedTopic) Source(consumer string, key brokerrun.KeyRule) ack.Source {
	options := pubsub.SourceOptions{Key: keyFunctions[key]}
	if consumer != brokerrun.FirstConsumer {
		config := &pubsubpb.Subscription{Name: "projects/p/subscriptions/" + consumer, Topic: o.config.Topic, AckDeadlineSeconds: 60}
		neighbour := &queue{server: o.server, id: consumer, config: config}
		require.NoError(o, neighbour.subscribe(o.Context()))
		return neighbour.source(options)
	}
	return o.source(options)
}

func (o *sharedTopic) readLetters(key brokerrun.KeyRule) ack.Source {
	return o.dead.source(pubsub.SourceOptions{Key: keyFunctions[key]})
}

// pullOne returns the next message of a queue, or nil if it has none.
func pullOne(q *queue) *pubsubpb.ReceivedMessage {
	response, err := q.pstest.GServer.Pull(q.Context(), &pubsubpb.PullRequest{Subscription: q.config.Name, MaxMessages: 1})
	require.NoError(q, err)
	if len(response.GetReceivedMessages()) == 0 {
		return nil
	}
	return response.GetReceivedMessages()[0]
}

func giveBack(q *queue, received *pubsubpb.ReceivedMessage) {
	request := &pubsubpb.ModifyAckDeadlineRequest{Subscription: q.config.Name, AckIds: []string{received.GetAckId()}}
	_, err := q.pstest.GServer.ModifyAckDeadline(q.Context(), request)
	require.NoError(q, err)
}

// exhaust pulls the message and gives it back, until the policy moves it. The fake server leaves out the attribute
// with which Pub/Sub marks its dead letters, so exhaust adds it to the server's own copy.
func (o *sharedTopic) exhaust() {
	pulltest.Await(o, "the broker's dead letter", func() bool {
		for received := pullOne(o.queue); received != nil; received = pullOne(o.queue) {
			giveBack(o.queue, received)
		}
		letter := pullOne(o.dead)
		if letter != nil {
			letter.GetMessage().GetAttributes()["CloudPubSubDeadLetterSourceSubscription"] = o.id
			giveBack(o.dead, letter)
		}
		return letter != nil
	})
}

func (o *sharedTopic) takeLetter() *pubsubpb.PubsubMessage {
	var letter *pubsubpb.ReceivedMessage
	pulltest.Await(o, "the dead letter", func() bool {
		letter = pullOne(o.dead)
		return letter != nil
	})
	return letter.GetMessage()
}

func (o *sharedTopic) sendAsItIs() {
	letter := o.takeLetter()
	require.NoError(o, o.send(o.Context(), letter.GetOrderingKey(), letter.GetData(), letter.GetAttributes()))
}

func (o *sharedTopic) sendWithSendersID() {
	letter := o.takeLetter()
	attributes := maps.Clone(letter.GetAttributes())
	attributes[pubsub.HeaderID] = cmp.Or(attributes[pubsub.HeaderSenderID], attributes[pubsub.HeaderID])
	require.NoError(o, o.send(o.Context(), letter.GetOrderingKey(), letter.GetData(), attributes))
}

func TestReturnedLetterCanBeRejectedAgain(t *testing.T) {
	t.Parallel()
	o := newSharedTopic(t, brokerrun.OurLetter)
	brokerrun.CheckSecondLetter(t, o, o.sendAsItIs)
}

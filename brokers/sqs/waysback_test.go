package sqs_test

import (
	"cmp"
	"fmt"
	"testing"

	awssqs "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/sqs"
	"github.com/countersign/countersign/internal/serverenv"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/require"
)

func TestWaysBack(t *testing.T) {
	t.Parallel()
	run := func(t *testing.T, newServer func(testing.TB) server, attributes int, exceptions ...brokerrun.Exception) {
		t.Parallel()
		brokerrun.RunWaysBack(t, brokerrun.WaysBack[*redrivenQueue]{
			New: func(t *testing.T, letter brokerrun.Letter) *redrivenQueue {
				return newRedrivenQueue(newServer(t), letter, attributes)
			},
			Ways: []brokerrun.Way[*redrivenQueue]{
				{Name: "redrive", Letter: brokerrun.OurLetter, Send: (*redrivenQueue).sendBack},
				{Name: "redrive to its source", Letter: brokerrun.BrokersLetter, Send: func(q *redrivenQueue) {
					q.exhaust()
					q.sendBack()
				}},
			},
			Exceptions: exceptions,
		})
	}
	t.Run("model with eight attributes", func(t *testing.T) { run(t, modelServer, 8) })
	t.Run("model with nine attributes", func(t *testing.T) {
		tier.Thorough(t)
		run(t, modelServer, 9, brokerrun.Exception{
			Way: "redrive", Keys: []brokerrun.KeyRule{brokerrun.KindAndID},
			Reason:  "the reason takes the tenth attribute, so the letter has no room for the sender's id",
			Warning: "If your `Key` reads `Countersign-Id`, a redrive of such a letter is a new message, even for your own gate.",
		})
	})
	t.Run("elasticmq", func(t *testing.T) {
		serverenv.SQS.Address(t)
		run(t, elasticMQ, 8)
	})
}

// A redrivenQueue is a [brokerrun.Topic]. SQS has no topics, so it has one consumer.
type redrivenQueue struct {
	*queue
	dead       *queue
	letter     brokerrun.Letter
	attributes int // of each message, with its id
}

func newRedrivenQueue(s server, letter brokerrun.Letter, attributes int) *redrivenQueue {
	q := &redrivenQueue{queue: s.newQueue(standard, nil), dead: s.newQueue(standard, nil), letter: letter, attributes: attributes}
	if letter == brokerrun.BrokersLetter {
		q.redriveTo(q.dead, 10)
	}
	return q
}

var keyFunctions = map[brokerrun.KeyRule]func(types.Message) string{
	brokerrun.KindAndID:  func(msg types.Message) string { return "placed/" + cmp.Or(textsOf(msg)[sqs.HeaderID], *msg.MessageId) },
	brokerrun.PayloadKey: keyFromBody.Key,
}

func (q *redrivenQueue) Publish(id string, payload []byte) {
	attributes := texts{sqs.HeaderID: id}
	for len(attributes) < q.attributes {
		attributes[fmt.Sprint("other", len(attributes))] = "value"
	}
	require.NoError(q, q.send(q.Context(), "", string(payload), attributes))
}

func (q *redrivenQueue) Source(_ string, key brokerrun.KeyRule) ack.Source {
	options := sqs.SourceOptions{Key: keyFunctions[key]}
	if q.letter == brokerrun.OurLetter {
		options.DeadLetter = q.dead.url
	}
	return q.source(options)
}

func (q *redrivenQueue) LetterSource() ack.Source { return q.dead.source(sqs.SourceOptions{}) }

func (q *redrivenQueue) PublishStored(letter ops.DeadLetter) {
	attributes := texts{}
	for _, h := range letter.Headers {
		attributes[h.Name] = string(h.Value)
	}
	require.NoError(q, q.send(q.Context(), "", string(letter.Body), attributes))
}

// exhaust receives the message and gives it back, until the policy moves it.
func (q *redrivenQueue) exhaust() {
	pulltest.Await(q, "the broker's dead letter", func() bool {
		out, err := q.client.ReceiveMessage(q.Context(), &awssqs.ReceiveMessageInput{QueueUrl: &q.url})
		require.NoError(q, err)
		for _, msg := range out.Messages {
			entries := []types.ChangeMessageVisibilityBatchRequestEntry{{Id: new("1"), ReceiptHandle: msg.ReceiptHandle}}
			_, err := q.client.ChangeMessageVisibilityBatch(q.Context(), &awssqs.ChangeMessageVisibilityBatchInput{QueueUrl: &q.url, Entries: entries})
			require.NoError(q, err)
		}
		return q.dead.size() == 1
	})
}

func (q *redrivenQueue) sendBack() {
	require.Equal(q, q.letter == brokerrun.OurLetter, q.dead.redrive(q.queue), "whether the source has made the letter")
}

func TestReturnedLetterCanBeRejectedAgain(t *testing.T) {
	onModel(t, func(s server) {
		q := newRedrivenQueue(s, brokerrun.OurLetter, 8)
		brokerrun.CheckSecondLetter(s, q, q.sendBack)
	})
}

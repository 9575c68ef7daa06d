package sqs_test

import (
	"cmp"
	"fmt"
	"testing"

	awssqs "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/sqs"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/stretchr/testify/require"
)

func TestWaysBack(t *testing.T) {
	t.Parallel()
	run := func(t *testing.T, newServer func(testing.TB) server, attributes int) {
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
		})
	}
	t.Run("model with eight attributes", func(t *testing.T) { run(t, modelServer, 8) })
	for _, attributes := range []int{9, 10} { // the letter has no room for all of ours
		t.Run(fmt.Sprintf("model with %d attributes", attributes), func(t *testing.T) {
			tier.Thorough(t)
			run(t, modelServer, attributes)
		})
	}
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
	if letter != brokerrun.StoredLetter {
		q.redriveTo(q.dead, 10)
	}
	return q
}

var keyFunctions = map[brokerrun.KeyRule]func(types.Message) string{
	brokerrun.KindAndID:  func(msg types.Message) string { return "placed/" + cmp.Or(textsOf(msg)[sqs.HeaderID], *msg.MessageId) },
	brokerrun.PayloadKey: keyFromBody.Key,
	brokerrun.NoKey:      func(types.Message) string { return "" },
}

func (q *redrivenQueue) Publish(id string, payload []byte) {
	attributes := texts{sqs.HeaderID: id}
	for len(attributes) < q.attributes {
		attributes[fmt.Sprint("other", len(attributes))] = "value"
	}
	require.NoError(q, q.send(q.Context(), "", string(payload), attributes))
}

func (q *redrivenQueue) Source(_ string, key brokerrun.KeyRule) ack.Source {
	return q.source(sqs.SourceOptions{Key: keyFunctions[key]})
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
	isCopy := q.dead.redrive(q.queue)
	if q.attributes < 9 { // otherwise a copy may have no room for its reason
		require.Equal(q, q.letter == brokerrun.OurLetter, isCopy, "whether the source has made the letter")
	}
}

func TestReturnedLetterCanBeRejectedAgain(t *testing.T) {
	onModel(t, func(s server) {
		q := newRedrivenQueue(s, brokerrun.OurLetter, 8)
		brokerrun.CheckSecondLetter(s, q, q.sendBack)
	})
}

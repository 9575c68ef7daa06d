package sqs_test

import (
	"testing"

	awssqs "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHandlerGetsTheGroupAndAttributesOfEveryType(t *testing.T) {
	onBoth(t, func(s server) {
		q := s.newQueue(fifo, nil)
		_, err := s.client.SendMessage(s.Context(), &awssqs.SendMessageInput{
			QueueUrl: &q.url, MessageBody: new("a"), MessageGroupId: new("order-42"), MessageDeduplicationId: new("a"),
			MessageAttributes: map[string]types.MessageAttributeValue{
				"number": {DataType: new("Number"), StringValue: new("7")},
				"bytes":  {DataType: new("Binary.gif"), BinaryValue: []byte{0xff, 0}},
			},
		})
		require.NoError(s, err)
		m := pulltest.Receive(s, q.source(dropRejected)).Message()
		assert.Equal(s, "order-42", m.OrderKey)
		assert.True(s, m.OrderedBySource)
		assert.Equal(s, ack.Headers{{Name: "bytes", Value: []byte{0xff, 0}}, {Name: "number", Value: []byte("7")}}, m.Headers)
	})
}

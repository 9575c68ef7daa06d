package sqs_test

import (
	"strings"
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/sqs"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func (q *queue) rejectOne(source ack.Source) {
	q.Helper()
	require.NoError(q, pulltest.Receive(q, source).Reject(q.Context(), "on purpose"))
}

func TestRejectedMessageGoesToTheQueueOfTheRedrivePolicy(t *testing.T) {
	onBoth(t, func(s server) {
		q := s.newQueue(standard, nil)
		dead := s.newQueue(standard, nil)
		q.redriveTo(dead, 10)
		require.NoError(s, q.send(s.Context(), "", "body", texts{"tenant": "7"}))
		d := pulltest.Receive(s, q.source(sqs.SourceOptions{}))
		require.NoError(s, d.Reject(s.Context(), "on purpose"))
		letter := dead.peek()
		assert.Equal(s, "body", *letter.Body)
		assert.Equal(s, texts{"tenant": "7", sqs.HeaderID: d.Message().ID, sqs.HeaderReason: "on purpose"}, textsOf(letter))
		assert.Zero(s, q.size())
	})
}

func TestRejectedMessageIsDroppedOnlyWithoutAPolicy(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, nil)
		dead := s.newQueue(standard, nil)
		q.sendKeys("", "a", "b")
		q.rejectOne(q.source(dropRejected))
		q.redriveTo(dead, 10)
		q.rejectOne(q.source(dropRejected))
		assert.Equal(s, 1, dead.size())
		assert.Zero(s, q.size())
	})
}

func TestConflictingMessagesAreBothKeptInAFIFOQueue(t *testing.T) {
	onBoth(t, func(s server) {
		q := s.newQueue(fifo, nil)
		dead := s.newQueue(fifo, nil)
		q.sendKeys("group", "a", "a")
		q.rejectOne(q.sourceWith(dead))
		q.rejectOne(q.sourceWith(dead))
		assert.Equal(s, 2, dead.size())
		assert.Equal(s, "group", dead.peek().Attributes["MessageGroupId"])
	})
}

func TestMessageAtALimitIsKeptWithoutOurAttributes(t *testing.T) {
	ten := texts{}
	for _, name := range numbered(10) {
		ten[name] = "value"
	}
	for body, attributes := range map[string]texts{"all attributes": ten, strings.Repeat("x", 1022): {"a": "b"}} {
		onModel(t, func(s server) {
			q := s.newQueue(standard, nil)
			dead := s.newQueue(standard, settings{"MaximumMessageSize": "1030"})
			require.NoError(s, q.send(s.Context(), "", body, attributes))
			q.rejectOne(q.sourceWith(dead))
			letter := dead.peek()
			assert.Equal(s, body, *letter.Body)
			assert.Equal(s, attributes, textsOf(letter))
		})
	}
}

func TestMessageThatTheQueueRefusesIsKeptInTheStore(t *testing.T) {
	body := strings.Repeat("x", 2000)
	for _, code := range []string{"", "InvalidMessageContents", "InvalidParameterValue"} {
		onModel(t, func(s server) {
			q := s.newQueue(standard, nil)
			dead := s.newQueue(standard, settings{"MaximumMessageSize": "1024"})
			require.NoError(s, q.send(s.Context(), "", body, nil))
			if code != "" { // otherwise it is refused for its size
				s.refuse("SendMessage", code)
			}
			pulltest.CheckLetterInStore(s, q.sourceWith(dead), []byte(body))
			assert.Zero(s, q.size())
		})
	}
}

func TestMessageWithoutRoomForItsKeyIsKeptInTheStore(t *testing.T) {
	onModel(t, func(s server) {
		ten := texts{}
		for _, name := range numbered(10) {
			ten[name] = "value"
		}
		q := s.newQueue(standard, nil)
		require.NoError(s, q.send(s.Context(), "", "body", ten))
		pulltest.CheckLetterInStore(s, q.sourceWith(s.newQueue(standard, nil)), []byte("body"))
	})
}

func TestReservedAttributeIsRenamed(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, nil)
		dead := s.newQueue(standard, nil)
		q.sendKeys("", "a")
		s.model.queues[q.name()].messages[0].attributes["AWS.SNS.Type"] = attribute{DataType: "String", StringValue: "alert"}
		q.rejectOne(q.sourceWith(dead))
		assert.Equal(s, "alert", textsOf(dead.peek())["AWS_SNS.Type"])
	})
}

func TestBodyThatDoesNotFitItsEncodingIsNotHandled(t *testing.T) {
	for _, encoding := range []string{"base64", "empty", "gzip"} {
		onModel(t, func(s server) {
			q := s.newQueue(standard, nil)
			dead := s.newQueue(standard, nil)
			require.NoError(s, q.send(s.Context(), "", "not base64!", texts{sqs.HeaderID: "a", sqs.HeaderEncoding: encoding}))
			c := pulltest.Consume(s, q.sourceWith(dead), ack.Options{}, nil)
			assert.Equal(s, "not base64!", *dead.peek().Body)
			assert.Empty(s, c.Handled())
			assert.Len(s, c.Refusals(), 1)
		})
	}
}

func TestRedriveTakesARejectedMessageThatWeMayNotCopy(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, nil)
		dead := s.newQueue(standard, nil)
		q.redriveTo(dead, 2)
		require.NoError(s, q.send(s.Context(), "", "body", texts{sqs.HeaderID: strings.Repeat("too long", 100)}))
		s.refuse("SendMessage", "AccessDenied")
		c := pulltest.Consume(s, q.source(sqs.SourceOptions{}), ack.Options{}, nil)
		assert.Equal(s, "body", *dead.peek().Body)
		assert.Len(s, c.Refusals(), 1)
	})
}

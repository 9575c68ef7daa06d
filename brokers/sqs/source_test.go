package sqs_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"testing"
	"time"

	awssqs "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/sqs"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var errOnPurpose = errors.New("on purpose")

func numbered(count int) []string {
	keys := make([]string, count)
	for i := range keys {
		keys[i] = fmt.Sprint("m", i)
	}
	return keys
}

// failing returns a handler that always fails for one key.
func failing(key string) func(context.Context, ack.Message) error {
	return func(_ context.Context, m ack.Message) error {
		if m.Key == key {
			return errOnPurpose
		}
		return nil
	}
}

func TestDeadlineIsNotAfterTheVisibilityTimeout(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, settings{"VisibilityTimeout": "100"})
		q.sendKeys("", "a")
		source := q.source(dropRejected)
		deadline := pulltest.Receive(s, source).Message().Deadline
		assert.Equal(s, 100*time.Second, time.Until(deadline))
		assert.Equal(s, 2, pulltest.Receive(s, source).Message().ReceiveCount)
		assert.WithinDuration(s, deadline, time.Now(), 0)
	})
}

func TestExtensionsEndAtTwelveHours(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, settings{"VisibilityTimeout": "18000"})
		q.sendKeys("", "a")
		d := pulltest.Receive(s, q.source(dropRejected))
		for range 2 {
			time.Sleep(4 * time.Hour)
			require.NoError(s, d.Extend(s.Context()), "the second one is shortened")
		}
		time.Sleep(3*time.Hour + 58*time.Minute)
		assert.ErrorIs(s, d.Extend(s.Context()), countersign.ErrRefused)
		confirmed, err := d.Ack(s.Context())
		require.NoError(s, err)
		assert.True(s, confirmed)
	})
}

func TestDelayEndsAtTwelveHours(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, settings{"VisibilityTimeout": "7200"})
		q.sendKeys("", "a")
		source := q.source(dropRejected)
		d := pulltest.Receive(s, source)
		time.Sleep(time.Hour)
		require.NoError(s, d.Nack(s.Context(), "on purpose", 1<<63-1))
		time.Sleep(10*time.Hour + 58*time.Minute)
		began := time.Now()
		pulltest.Receive(s, source)
		assert.Equal(s, time.Minute, time.Since(began))
	})
}

func TestStaleHandleConfirmsNothingAndHarmsNobody(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, nil)
		q.sendKeys("", "a")
		source := q.source(dropRejected)
		first := pulltest.Receive(s, source)
		second := pulltest.Receive(s, source)
		current := pulltest.Receive(s, source)

		assert.ErrorIs(s, first.Extend(s.Context()), countersign.ErrRefused)
		assert.NoError(s, first.Nack(s.Context(), "late", 0))
		assert.Zero(s, s.model.count("ChangeMessageVisibilityBatch"))

		confirmed, err := second.Ack(s.Context())
		require.NoError(s, err)
		assert.False(s, confirmed)
		assert.Equal(s, 1, q.size())

		confirmed, err = current.Ack(s.Context())
		require.NoError(s, err)
		assert.True(s, confirmed)
		assert.Zero(s, q.size())
	})
}

func TestEachEntryOfABatchHasItsOwnResult(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, nil)
		keys := []string{"first", "fine", "busy", "unanswered", "invalid", "broken"}
		q.sendKeys("", keys...)
		tries := map[string]int{}
		s.model.inject(faults{entry: func(_ string, m *modelMessage) *apiError {
			tries[m.body]++
			switch {
			case m.body == "busy" && tries[m.body] <= 2, m.body == "broken":
				return &apiError{status: http.StatusInternalServerError, code: "InternalError"}
			case m.body == "unanswered" && tries[m.body] == 1:
				return &apiError{}
			case m.body == "invalid":
				return &apiError{status: http.StatusBadRequest, code: "ReceiptHandleIsInvalid"}
			}
			return nil
		}})
		source := q.source(dropRejected)
		var deliveries []ack.Delivery
		for range keys {
			deliveries = append(deliveries, pulltest.Receive(s, source))
		}
		results := make(chan string)
		for _, d := range deliveries {
			go func() {
				confirmed, err := d.Ack(s.Context())
				results <- fmt.Sprint(d.Message().Key, " ", confirmed, " ", err == nil)
			}()
		}
		var got []string
		for range keys {
			got = append(got, <-results)
		}
		assert.ElementsMatch(s, []string{
			"first true true", "fine true true", "busy true true", "unanswered true true", "invalid false false", "broken false false",
		}, got)
		assert.Equal(s, 1, tries["invalid"])
		assert.Equal(s, 2, q.size())
	})
}

func TestFailedChangeOfVisibilityIsRepeatedOrReported(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, nil)
		q.sendKeys("", "a")
		d := pulltest.Receive(s, q.source(dropRejected))
		failures := []*apiError{{status: http.StatusInternalServerError, code: "InternalError"}, nil, {status: http.StatusBadRequest, code: "ReceiptHandleIsInvalid"}}
		s.model.inject(faults{entry: func(string, *modelMessage) *apiError {
			failure := failures[0]
			failures = failures[1:]
			return failure
		}})
		assert.NoError(s, d.Extend(s.Context()))
		assert.ErrorContains(s, d.Nack(s.Context(), "on purpose", 0), "ReceiptHandleIsInvalid")
	})
}

func TestFIFOGroupsKeepTheirOrder(t *testing.T) {
	onBoth(t, func(s server) {
		q := s.newQueue(fifo, nil)
		pulltest.CheckOrder(s, q.sendKeys, func() ack.Source { return q.source(dropRejected) })
	})
}

// Together the handlers take ten times the visibility timeout, and none of them is extended.
func TestMessagesThatWaitInTheirGroupKeepTheirLease(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(fifo, nil)
		keys := numbered(30)
		q.sendKeys("group", keys...)
		c := pulltest.Consume(s, q.source(dropRejected), ack.Options{}, func(_ context.Context, m ack.Message) error {
			assert.Equal(s, 1, m.ReceiveCount)
			assert.Greater(s, time.Until(m.Deadline), 20*time.Second)
			time.Sleep(5 * time.Second)
			return nil
		})
		assert.Equal(s, keys, c.AwaitHandled(len(keys)))
	})
}

func TestGroupsOfAStandardQueueHoldNothingUp(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, nil)
		q.sendKeys("tenant", "poison", "b", "c")
		c := pulltest.Consume(s, q.source(dropRejected), ack.Options{}, failing("poison"))
		assert.ElementsMatch(s, []string{"b", "c"}, c.AwaitHandled(2))
	})
}

func TestRedriveTakesOnlyTheFailingMessageOfAGroup(t *testing.T) {
	onBoth(t, func(s server) {
		q := s.newQueue(fifo, nil)
		dead := s.newQueue(fifo, nil)
		q.redriveTo(dead, 2)
		q.sendKeys("group", "a", "poison", "b", "c")
		c := pulltest.Consume(s, q.source(sqs.SourceOptions{}), ack.Options{}, failing("poison"))
		assert.Equal(s, []string{"a", "b", "c"}, c.AwaitHandled(3))
		q.awaitSize(0)
		dead.awaitSize(1)
		assert.Equal(s, "poison", *dead.peek().Body)
		assert.Equal(s, map[string]ack.Refusal{"test:poison": ack.Exhausted}, c.Refusals())
	})
}

func TestMessageBehindAFailingOneLosesNoReceive(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(fifo, nil)
		q.redriveTo(s.newQueue(fifo, nil), 5)
		q.sendKeys("group", "a", "poison", "b", "c")
		c := pulltest.Consume(s, q.source(sqs.SourceOptions{}), ack.Options{}, func(ctx context.Context, m ack.Message) error {
			assert.True(s, m.Key == "poison" || m.ReceiveCount == 1, m.Key)
			return failing("poison")(ctx, m)
		})
		assert.Equal(s, []string{"a", "b", "c"}, c.AwaitHandled(3))
	})
}

func TestFailingMessageLeavesBeforeTheRetentionEnds(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(fifo, settings{"MessageRetentionPeriod": "600"})
		dead := s.newQueue(fifo, nil)
		q.sendKeys("group", "poison", "b")
		c := pulltest.Consume(s, q.sourceWith(dead), ack.Options{}, failing("poison"))
		time.Sleep(5 * time.Minute)
		assert.Zero(s, dead.size())
		time.Sleep(4 * time.Minute)
		assert.Equal(s, 1, dead.size())
		assert.Equal(s, []string{"b"}, c.Handled())
		assert.Equal(s, map[string]ack.Refusal{"test:poison": ack.Exhausted}, c.Refusals())
	})
}

func TestUnreadableRetentionIsTheShortestThatFits(t *testing.T) {
	const day = 24 * time.Hour
	for age, want := range map[time.Duration]time.Duration{day: 4 * day, 5 * day: 14 * day} {
		onModel(t, func(s server) {
			q := s.newQueue(standard, nil)
			q.sendKeys("", "a")
			s.refuse("GetQueueAttributes", "AccessDenied")
			time.Sleep(age)
			m := pulltest.Receive(s, q.source(dropRejected)).Message()
			assert.Equal(s, want, m.ExpiresAt.Sub(m.PublishedAt))
		})
	}
}

func TestRestartsMakeNoDeadLetters(t *testing.T) {
	for _, suffix := range []string{standard, fifo} {
		onModel(t, func(s server) {
			q := s.newQueue(suffix, nil)
			dead := s.newQueue(suffix, nil)
			q.redriveTo(dead, 1)
			keys := numbered(40)
			q.sendKeys("group", keys...)
			var handled []string
			for q.size() > 0 {
				c := pulltest.Consume(s, q.source(sqs.SourceOptions{}), ack.Options{Concurrency: 4}, func(context.Context, ack.Message) error {
					time.Sleep(time.Second)
					return nil
				})
				time.Sleep(2500 * time.Millisecond)
				c.Stop()
				handled = append(handled, c.Handled()...)
			}
			assert.ElementsMatch(s, keys, handled)
			assert.Zero(s, dead.size())
		})
	}
}

// SQS would give the message to a cancelled poll, and hide it for the visibility timeout.
func TestStopLeavesNoPollBehind(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, settings{"VisibilityTimeout": "3600"})
		c := pulltest.Consume(s, q.source(dropRejected), ack.Options{}, nil)
		time.Sleep(time.Second)
		c.Stop()
		q.sendKeys("", "a")
		time.Sleep(time.Millisecond)
		assert.Equal(s, "1", q.peek().Attributes["ApproximateReceiveCount"])
	})
}

func TestLostReplyOfAFIFOQueueUsesUpNoReceive(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(fifo, nil)
		q.sendKeys("group", "a")
		s.model.inject(faults{loseReply: func(action string) bool { return action == "ReceiveMessage" && s.model.counts[action] == 1 }})
		assert.Equal(s, 1, pulltest.Receive(s, q.source(dropRejected)).Message().ReceiveCount)
	})
}

func TestEqualBodiesOfAnotherProducerAreTwoMessages(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(fifo, settings{"ContentBasedDeduplication": "true"})
		c := pulltest.Consume(s, q.source(dropRejected), ack.Options{}, nil)
		for range 2 {
			_, err := s.client.SendMessage(s.Context(), &awssqs.SendMessageInput{QueueUrl: &q.url, MessageBody: new("tick"), MessageGroupId: new("clock")})
			require.NoError(s, err)
			time.Sleep(6 * time.Minute)
		}
		keys := c.AwaitHandled(2)
		assert.NotEqual(s, keys[0], keys[1])
	})
}

func TestKeyGetsTheDecodedBody(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, nil)
		require.NoError(s, q.send(s.Context(), "", "AWtleQ==", texts{sqs.HeaderEncoding: "base64", "Traceparent": "trace"}))
		key := func(msg types.Message) string { return (*msg.Body)[1:] }
		m := pulltest.Receive(s, q.source(sqs.SourceOptions{Key: key, DropRejected: true})).Message()
		assert.Equal(s, "key", m.Key)
		assert.Equal(s, "\x01key", string(m.Payload))
		assert.Equal(s, "trace", m.Traceparent)
	})
}

func TestBacklogNeedsFewRequests(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, nil)
		q.sendKeys("", numbered(600)...)
		c := pulltest.Consume(s, q.source(dropRejected), ack.Options{}, func(context.Context, ack.Message) error {
			time.Sleep(time.Second)
			return nil
		})
		c.AwaitHandled(600)
		assert.Less(s, s.model.count("ReceiveMessage"), 100)
		assert.Equal(s, 1, s.model.count("GetQueueAttributes"))

		time.Sleep(time.Minute)
		before := s.model.count("ReceiveMessage")
		time.Sleep(time.Minute)
		assert.InDelta(s, 30, s.model.count("ReceiveMessage")-before, 1, "an idle queue has one poll at a time")
	})
}

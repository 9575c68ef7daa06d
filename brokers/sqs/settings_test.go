package sqs_test

import (
	"context"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	awssqs "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/sqs"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// refuse makes the model answer an action with an error.
func (s server) refuse(action, code string) {
	s.model.inject(faults{request: func(requested string) *apiError {
		if requested != action {
			return nil
		}
		return &apiError{status: http.StatusForbidden, code: code}
	}})
}

func TestQueueWithoutAVisibilityTimeoutGetsTheDefault(t *testing.T) {
	onBoth(t, func(s server) {
		q := s.newQueue(standard, settings{"VisibilityTimeout": "0"})
		q.sendKeys("", "a")
		began := time.Now()
		d := pulltest.Receive(s, q.source(dropRejected))
		assert.GreaterOrEqual(s, d.Message().Deadline.Sub(began), 30*time.Second)
		again, err := s.client.ReceiveMessage(s.Context(), &awssqs.ReceiveMessageInput{QueueUrl: &q.url})
		require.NoError(s, err)
		assert.Empty(s, again.Messages, "the message is hidden from other consumers")
	})
}

func TestQueueCanBeNamed(t *testing.T) {
	onBoth(t, func(s server) {
		q := s.newQueue(standard, nil)
		q.sendKeys("", "a")
		assert.Equal(s, "a", pulltest.Receive(s, sqs.Source(s.client, q.name(), dropRejected)).Message().Key)
		assert.ErrorIs(s, pulltest.ReceiveError(s, sqs.Source(s.client, "missing-"+q.name(), dropRejected)), countersign.ErrClosed)
		assert.ErrorIs(s, pulltest.ReceiveError(s, sqs.Source(s.client, "", dropRejected)), countersign.ErrMalformed)
		assert.Nil(s, sqs.Source(nil, q.url, dropRejected))
	})
}

func TestSourceWorksWithoutThePermissionToReadSettings(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, settings{"VisibilityTimeout": "0"})
		q.sendKeys("", "a")
		s.refuse("GetQueueAttributes", "AccessDenied")

		source := q.source(dropRejected)
		d := pulltest.Receive(s, source)
		assert.Equal(s, ack.UnknownLimit, source.(ack.LimitedSource).DeliveryLimit())
		pulltest.Receive(s, source)
		assert.WithinDuration(s, d.Message().Deadline, time.Now(), 0, "the source has chosen the visibility timeout")
	})
}

func TestPassingFailureToReadSettingsEndsNothing(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, nil)
		q.redriveTo(s.newQueue(standard, nil), 3)
		q.sendKeys("", "a", "b")
		source := q.source(sqs.SourceOptions{})
		s.refuse("GetQueueAttributes", "ExpiredToken")
		assert.NotErrorIs(s, pulltest.ReceiveError(s, source), countersign.ErrRefused)
		s.model.inject(faults{})
		pulltest.Receive(s, source)

		s.refuse("GetQueueAttributes", "ExpiredToken")
		time.Sleep(2 * time.Minute)
		pulltest.Receive(s, source)
		assert.Equal(s, 3, source.(ack.LimitedSource).DeliveryLimit())
	})
}

func TestChangedRedrivePolicyIsNoticed(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, nil)
		q.sendKeys("", "a")
		source := q.source(dropRejected)
		assert.False(s, pulltest.Receive(s, source).Message().LastDelivery)
		assert.Zero(s, source.(ack.LimitedSource).DeliveryLimit())
		dead := s.newQueue(standard, nil)
		q.set("RedrivePolicy", `{"deadLetterTargetArn":"arn:aws:sqs:test:0:`+dead.name()+`","maxReceiveCount":2}`)
		time.Sleep(time.Minute)
		assert.True(s, pulltest.Receive(s, source).Message().LastDelivery)
	})
}

func TestLogHasTheCodeOfARefusedAnswer(t *testing.T) {
	for action, want := range map[string]string{
		"DeleteMessageBatch":           "the acknowledgment was not accepted (AccessDenied)",
		"ChangeMessageVisibilityBatch": "the lease was not changed (AccessDenied)",
		"SendMessage":                  "the dead letter was not stored (AccessDenied)",
	} {
		onModel(t, func(s server) {
			q := s.newQueue(standard, nil)
			q.sendKeys("", "good", "failing", strings.Repeat("too long", 100))
			source := q.sourceWith(s.newQueue(standard, nil))
			s.refuse(action, "AccessDenied")
			ctx, cancel := context.WithTimeout(s.Context(), 10*time.Second)
			defer cancel()
			var log strings.Builder
			err := ack.Once(ctx, source, memory.New(), "test", func(_ context.Context, _ *memory.Tx, m ack.Message) (bool, error) {
				if m.Key == "failing" {
					return false, assert.AnError
				}
				return true, nil
			}, ack.Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
			require.ErrorIs(s, err, context.DeadlineExceeded)
			assert.Contains(s, log.String(), want)
		})
	}
}

func TestNameWithoutThePermissionToLookItUp(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, nil)
		s.refuse("GetQueueUrl", "QueueDoesNotExist")
		assert.ErrorContains(s, pulltest.ReceiveError(s, sqs.Source(s.client, q.name(), dropRejected)), "sqs:GetQueueUrl")
	})
}

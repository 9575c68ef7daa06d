package sqs

import (
	"context"
	"encoding/json"
	"strconv"
	"strings"
	"time"

	awssqs "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
)

// settings are what a source knows about its queue.
type settings struct {
	url        string
	visibility time.Duration
	limit      int             // the maxReceiveCount, 0 without a redrive policy, or ack.UnknownLimit
	deadLetter string          // the URL of the redrive policy's queue; empty if there is none
	retentions []time.Duration // those that the queue may have
}

// Defaults of SQS.
const (
	defaultVisibility      = 30 * time.Second
	defaultMaxReceiveCount = 10
	defaultRetention       = 4 * 24 * time.Hour
)

// longestRetention is the most that SQS allows.
const longestRetention = 14 * 24 * time.Hour

// readSettings returns the queue's settings, or refuses its name.
func (q *queue) readSettings(ctx context.Context) (settings, error) {
	if err := checkQueue("queue", q.name); err != nil {
		return settings{}, err
	}
	queueURL, err := q.queues.find(ctx, q.name)
	if err != nil {
		return settings{}, receiveError(err)
	}
	s := settings{url: queueURL, visibility: defaultVisibility, limit: ack.UnknownLimit}
	s.retentions = []time.Duration{defaultRetention, longestRetention}
	out, err := q.client.GetQueueAttributes(ctx, &awssqs.GetQueueAttributesInput{
		QueueUrl: &queueURL,
		AttributeNames: []types.QueueAttributeName{
			types.QueueAttributeNameVisibilityTimeout, types.QueueAttributeNameRedrivePolicy, types.QueueAttributeNameMessageRetentionPeriod,
		},
	})
	if err != nil && !isDenied(err) {
		return settings{}, receiveError(err)
	}
	if err == nil {
		s.read(out.Attributes)
	}
	return s, nil
}

// read takes over a queue's attributes. What it can't parse stays unknown.
func (s *settings) read(attributes map[string]string) {
	// With a timeout of 0, a message would come again while it is handled. Each request sets the default instead.
	if seconds, err := strconv.Atoi(attributes[string(types.QueueAttributeNameVisibilityTimeout)]); err == nil && seconds > 0 {
		s.visibility = time.Duration(seconds) * time.Second
	}
	if seconds, err := strconv.Atoi(attributes[string(types.QueueAttributeNameMessageRetentionPeriod)]); err == nil {
		s.retentions = []time.Duration{time.Duration(seconds) * time.Second}
	}
	text := attributes[string(types.QueueAttributeNameRedrivePolicy)]
	if text == "" {
		s.limit = 0
		return
	}
	var policy struct {
		DeadLetterTargetArn string
		MaxReceiveCount     json.Number // a number, or one in a string
	}
	if json.Unmarshal([]byte(text), &policy) != nil {
		return
	}
	s.limit = defaultMaxReceiveCount
	if count, err := strconv.Atoi(policy.MaxReceiveCount.String()); err == nil {
		s.limit = count
	}
	name := policy.DeadLetterTargetArn[strings.LastIndex(policy.DeadLetterTargetArn, ":")+1:]
	if name != "" && name != nameOf(s.url) { // in its own queue, a rejected message would come for ever
		s.deadLetter = s.siblingURL(name) // SQS requires the same account and region
	}
}

// siblingURL returns the URL of a queue of the same account and region.
func (s *settings) siblingURL(name string) string {
	return s.url[:strings.LastIndex(s.url, "/")+1] + name
}

// receiveError ends the source if its queue is gone.
func receiveError(err error) error {
	if isMissingQueue(err) {
		return broker.Closed("sqs", err)
	}
	return err
}

package sqs

import (
	"context"
	"fmt"
	"net/url"
	"regexp"
	"strings"
	"sync"

	"github.com/aws/aws-sdk-go-v2/aws"
	awssqs "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/countersign/countersign"
)

var queueName = regexp.MustCompile(`^([\w-]{1,80}|[\w-]{1,75}\.fifo)$`)

// checkQueue refuses what is neither the URL nor the name of a queue.
func checkQueue(field, queue string) error {
	if queueName.MatchString(queue) {
		return nil
	}
	u, err := url.Parse(queue)
	if err == nil && u.Host != "" && queueName.MatchString(nameOf(queue)) {
		return nil
	}
	return &countersign.MalformedError{
		Field:  field,
		Reason: fmt.Sprintf("is %.200q, which is neither the URL nor the name of a queue (letters, digits, - and _): set it to one of these", queue),
	}
}

// nameOf returns the name of a queue, which is the end of its URL.
func nameOf(queue string) string { return queue[strings.LastIndex(queue, "/")+1:] }

// isFIFO needs no permission: the name of every FIFO queue has this suffix, and no other one.
func isFIFO(queue string) bool { return strings.HasSuffix(queue, ".fifo") }

// A directory finds the URLs of queues. It keeps them, because a queue that is created again has the same.
type directory struct {
	client *awssqs.Client
	urls   sync.Map // by name
}

// find returns the URL for a queue that has passed checkQueue.
func (d *directory) find(ctx context.Context, queue string) (string, error) {
	if strings.Contains(queue, "/") {
		return queue, nil
	}
	if known, ok := d.urls.Load(queue); ok {
		return known.(string), nil
	}
	out, err := d.client.GetQueueUrl(ctx, &awssqs.GetQueueUrlInput{QueueName: &queue})
	if isMissingQueue(err) {
		return "", fmt.Errorf("the queue %s does not exist, or the client lacks sqs:GetQueueUrl on it: %w", queue, err)
	}
	if err != nil {
		return "", err
	}
	queueURL := aws.ToString(out.QueueUrl)
	d.urls.Store(queue, queueURL)
	return queueURL, nil
}

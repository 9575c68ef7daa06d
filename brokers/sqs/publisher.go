package sqs

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	awssqs "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/broker"
	"github.com/countersign/countersign/relay"
)

// Options are the options of a [Publisher].
type Options struct {
	// Queue returns the URL or the name of the queue for an effect. Nil takes the effect's Kind as the name. The
	// messages of a key keep their order only within a FIFO queue, so return one queue for all kinds that must stay in
	// order.
	Queue func(p relay.Publication) string
}

// A Publisher is a [relay.Publisher] for SQS. It sends one message for each effect, with the attributes
// that begin with Header here, and the [relay.TraceHeaders]. It needs the permission sqs:SendMessage.
//
//   - The effect gets its receipt only after SQS has stored the message. Every attempt has the same [HeaderID].
//   - On a FIFO queue, the owner or key is the MessageGroupId, or its SHA-256 if SQS would refuse it. So its messages keep
//     their order. [HeaderID] is the MessageDeduplicationId, so SQS drops a repetition within five minutes.
//     A standard queue keeps no order.
//   - An effect is parked if no retry can help: its queue's name is invalid, or the message is larger than the queue allows.
//     Base64 makes a binary payload a third larger. Everything else is retried, also if the queue doesn't exist yet.
type Publisher struct {
	client *awssqs.Client
	queues directory
	queue  func(p relay.Publication) string
	field  string // where the name of the queue comes from
}

var _ relay.Publisher = (*Publisher)(nil)

// New returns a publisher. It makes no request.
func New(client *awssqs.Client, o Options) *Publisher {
	field := broker.DestinationField("sqs.Options.Queue", o.Queue != nil)
	if o.Queue == nil {
		o.Queue = func(p relay.Publication) string { return p.Effect.Kind }
	}
	return &Publisher{client: client, queues: directory{client: client}, queue: o.Queue, field: field}
}

// Publish implements [relay.Publisher]. It can be called concurrently.
func (p *Publisher) Publish(ctx context.Context, pub relay.Publication) error {
	if p == nil || p.client == nil {
		return &countersign.MalformedError{Field: "sqs.Publisher", Reason: "has no client: make it with sqs.New, and pass a client that is not nil"}
	}
	queue := p.queue(pub)
	if err := checkQueue(p.field, queue); err != nil {
		return relay.Never(err)
	}
	queueURL, err := p.queues.find(ctx, queue)
	if err != nil {
		return fmt.Errorf("sqs: find the queue %s: %w", queue, err)
	}
	body, encoding := encodeBody(pub.Effect.Payload.Bytes)
	headers := broker.Headers(ctx, pub)
	if encoding != "" {
		headers[HeaderEncoding] = encoding
	}
	in := &awssqs.SendMessageInput{QueueUrl: &queueURL, MessageBody: &body, MessageAttributes: newAttributes(headers)}
	if isFIFO(queueURL) {
		in.MessageGroupId = new(fifoID(cmp.Or(broker.OrderKey(pub), pub.ID)))
		in.MessageDeduplicationId = new(fifoID(pub.ID))
	}
	_, err = p.client.SendMessage(ctx, in)
	if _, tooLarge := sizeLimit(err); tooLarge && broker.RemoveTrace(headers) {
		in.MessageAttributes = newAttributes(headers)
		_, err = p.client.SendMessage(ctx, in)
	}
	if limit, tooLarge := sizeLimit(err); tooLarge {
		return broker.TooLarge(messageSize(body, in.MessageAttributes), limit, err)
	}
	if _, invalid := errors.AsType[*types.InvalidMessageContents](err); invalid {
		return relay.Never(err)
	}
	return err
}

func newAttributes(headers map[string]string) attributes {
	all := make(attributes, len(headers))
	for name, value := range headers {
		all[name] = newAttribute(value)
	}
	return all
}

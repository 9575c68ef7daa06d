package sqs

import (
	"cmp"
	"context"
	"maps"
	"regexp"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	awssqs "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/countersign/countersign/internal/broker"
)

// reservedName matches the attributes that AWS services can set, and that SQS refuses from us.
var reservedName = regexp.MustCompile(`(?i)^(aws|amazon)\.`)

// sendDeadLetter copies a message to a queue, with its body as it came. If the queue refuses it, the consumer's store
// gets it.
func (q *queue) sendDeadLetter(ctx context.Context, destination string, msg types.Message, key, reason string) error {
	queueURL, err := q.queues.find(ctx, destination)
	if err != nil {
		return err
	}
	original := attributes{}
	for name, a := range msg.MessageAttributes {
		if reservedName.MatchString(name) {
			name = strings.Replace(name, ".", "_", 1)
		}
		original[name] = types.MessageAttributeValue{DataType: a.DataType, StringValue: a.StringValue, BinaryValue: a.BinaryValue}
	}
	annotated := maps.Clone(original)
	setIfRoom(annotated, HeaderID, key)
	setIfRoom(annotated, HeaderReason, broker.Reason(reason))
	// Only the attribute is the sender's id, never the MessageId. A letter that is rejected again has the id already.
	senderID := attributeText(original[HeaderID])
	if _, hasSenderID := original[HeaderSenderID]; !hasSenderID && senderID != attributeText(annotated[HeaderID]) {
		setIfRoom(annotated, HeaderSenderID, senderID)
	}
	in := &awssqs.SendMessageInput{QueueUrl: &queueURL, MessageBody: msg.Body, MessageAttributes: annotated}
	if isFIFO(queueURL) {
		// The key won't do for deduplication: two conflicting messages have the same one.
		id := aws.ToString(msg.MessageId)
		in.MessageDeduplicationId = &id
		in.MessageGroupId = new(cmp.Or(systemAttribute(msg, types.MessageSystemAttributeNameMessageGroupId), id))
	}
	_, err = q.client.SendMessage(ctx, in)
	if _, tooLarge := sizeLimit(err); tooLarge {
		in.MessageAttributes = original
		_, err = q.client.SendMessage(ctx, in)
	}
	if isInvalidMessage(err) {
		return broker.KeepInStore(ctx, err)
	}
	return err
}

func setIfRoom(all attributes, name, value string) {
	_, replaces := all[name]
	if value != "" && (replaces || len(all) < maxAttributes) {
		all[name] = newAttribute(value)
	}
}

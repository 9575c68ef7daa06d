package sqs

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"regexp"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	awssqs "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
)

// reservedName matches the attributes that AWS services can set, and that SQS refuses from us.
var reservedName = regexp.MustCompile(`(?i)^(aws|amazon)\.`)

var errNoRoomForKey = ack.Safe(errors.New("sqs: the dead letter has no room for its key"))

// sendDeadLetter copies a message to a queue, with its body as it came. If the queue refuses it, the consumer's store
// gets it.
func (q *queue) sendDeadLetter(ctx context.Context, queueURL string, msg types.Message, key, reason string) error {
	original := attributes{}
	for name, a := range msg.MessageAttributes {
		if reservedName.MatchString(name) {
			name = strings.Replace(name, ".", "_", 1)
		}
		original[name] = types.MessageAttributeValue{DataType: a.DataType, StringValue: a.StringValue, BinaryValue: a.BinaryValue}
	}
	annotated := annotate(original, key, reason)
	// Without the attribute, a redrive gives the message a new key. A replay from the store doesn't.
	needsKey := key == aws.ToString(msg.MessageId)
	if needsKey && attributeText(annotated[HeaderID]) != key && broker.KeepInStore(ctx, errNoRoomForKey) == nil {
		return nil
	}
	in := &awssqs.SendMessageInput{QueueUrl: &queueURL, MessageBody: msg.Body, MessageAttributes: annotated}
	if isFIFO(queueURL) {
		// The key won't do for deduplication: two conflicting messages have the same one.
		id := aws.ToString(msg.MessageId)
		in.MessageDeduplicationId = &id
		in.MessageGroupId = new(cmp.Or(systemAttribute(msg, types.MessageSystemAttributeNameMessageGroupId), id))
	}
	_, err := q.client.SendMessage(ctx, in)
	if _, tooLarge := sizeLimit(err); tooLarge {
		if needsKey && broker.KeepInStore(ctx, errNoRoomForKey) == nil {
			return nil
		}
		in.MessageAttributes = original
		_, err = q.client.SendMessage(ctx, in)
	}
	if isInvalidMessage(err) {
		return broker.KeepInStore(ctx, err)
	}
	return err
}

// annotate adds the attributes of a dead letter as far as there is room, the most important first.
func annotate(original attributes, key, reason string) attributes {
	annotated := maps.Clone(original)
	// Only the attribute is the sender's id, never the MessageId. A letter that is rejected again has the id already.
	senderID := attributeText(original[HeaderID])
	if _, hasSenderID := original[HeaderSenderID]; !hasSenderID && key != "" && senderID != "" && senderID != key {
		if len(annotated) >= maxAttributes { // Key needs the sender's id, and finds the key again with it
			return annotated
		}
		annotated[HeaderSenderID] = newAttribute(senderID)
	}
	setIfRoom(annotated, HeaderID, key)
	setIfRoom(annotated, HeaderReason, broker.Reason(reason))
	return annotated
}

func setIfRoom(all attributes, name, value string) {
	_, replaces := all[name]
	if value != "" && (replaces || len(all) < maxAttributes) {
		all[name] = newAttribute(value)
	}
}

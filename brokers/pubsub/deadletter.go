package pubsub

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"unicode/utf8"

	"cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
)

var (
	errLetterTooLarge = ack.Safe(errors.New("pubsub: the message is too large to be published again"))
	errNoRoomForKey   = ack.Safe(errors.New("pubsub: the dead letter has no room for its key"))
)

// publishDeadLetter copies a message to a topic. If the topic refuses it, the consumer's store gets it.
func (s *subscription) publishDeadLetter(ctx context.Context, topic string, msg *pubsubpb.PubsubMessage, key, reason string) error {
	drops, err := s.routes.drops(ctx, topic)
	if err != nil {
		return err
	}
	if drops {
		return fmt.Errorf("pubsub: %s has no subscription: create one, so that the topic keeps the dead letters", topic)
	}
	original := publishableAttributes(msg.GetAttributes())
	letter := &pubsubpb.PubsubMessage{Data: msg.GetData(), Attributes: annotate(original, key, reason), OrderingKey: msg.GetOrderingKey()}
	request := &pubsubpb.PublishRequest{Topic: topic, Messages: []*pubsubpb.PubsubMessage{letter}}
	if isTooLarge(request) {
		letter.Attributes = original
	}
	if isTooLarge(request) {
		return broker.KeepInStore(ctx, errLetterTooLarge)
	}
	// Without the attribute, the message would come back with a new key. A replay from the store doesn't.
	if key == msg.GetMessageId() && letter.Attributes[HeaderID] != key && broker.KeepInStore(ctx, errNoRoomForKey) == nil {
		return nil
	}
	_, err = s.client.TopicAdminClient.Publish(ctx, request, noRetry)
	if isInvalidMessage(err) { // for example, it does not fit the topic's schema
		return broker.KeepInStore(ctx, err)
	}
	return err
}

// annotate adds the attributes of a dead letter as far as there is room, the most important first.
func annotate(original map[string]string, key, reason string) map[string]string {
	annotated := maps.Clone(original)
	// Only the attribute is the sender's id, never the message's ID. A letter that is rejected again has it already.
	if senderID := original[HeaderID]; original[HeaderSenderID] == "" && key != "" && senderID != "" && senderID != key {
		if len(annotated) >= maxAttributes { // Key needs the sender's id, and finds the key again with it
			return annotated
		}
		annotated[HeaderSenderID] = senderID
	}
	setIfRoom(annotated, HeaderID, key)
	setIfRoom(annotated, HeaderReason, broker.Reason(reason))
	return annotated
}

// publishableAttributes renames the attributes that Pub/Sub adds to a delivery, and refuses from a publisher.
func publishableAttributes(delivered map[string]string) map[string]string {
	attributes := make(map[string]string, len(delivered))
	for name, value := range delivered {
		if !strings.HasPrefix(strings.ToLower(name), "goog") {
			attributes[name] = value
		}
	}
	for name, value := range delivered {
		if _, copied := attributes[name]; !copied {
			setIfRoom(attributes, "x-"+name, value)
		}
	}
	return attributes
}

func setIfRoom(attributes map[string]string, name, value string) {
	_, replaces := attributes[name]
	isValid := len(name) <= maxNameBytes && value != "" && len(value) <= maxValueBytes && utf8.ValidString(value)
	if isValid && (replaces || len(attributes) < maxAttributes) {
		attributes[name] = value
	}
}

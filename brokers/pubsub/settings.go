package pubsub

import (
	"cmp"
	"context"
	"errors"
	"path"
	"time"

	"cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// settings are what a source knows about its subscription.
type settings struct {
	name        string
	ackDeadline time.Duration
	limit       int             // the MaxDeliveryAttempts, 0 without a dead-letter policy, or ack.UnknownLimit
	deadLetter  string          // the name of the policy's topic; empty if there is none
	retentions  []time.Duration // those that the subscription may have

	// These are known only if the client may read the subscription.
	wasRead    bool
	topic      string
	isOrdered  bool
	isOrphaned bool // its topic is deleted
}

// Defaults of Pub/Sub. The first two are also the least values.
const (
	defaultAckDeadline         = 10 * time.Second
	defaultMaxDeliveryAttempts = 5
	defaultRetention           = 7 * 24 * time.Hour
)

const (
	longestRetention = 31 * 24 * time.Hour
	deletedTopic     = "_deleted-topic_" // the Topic of a subscription that has outlived its own
)

const deadLetterField = "subscription's DeadLetterPolicy"

// readSettings returns the subscription's settings, or refuses them.
func (s *subscription) readSettings(ctx context.Context) (settings, error) {
	result, err := s.assumeSettings()
	if err != nil {
		return result, err
	}
	config, err := s.client.SubscriptionAdminClient.GetSubscription(ctx, &pubsubpb.GetSubscriptionRequest{Subscription: result.name}, noRetry)
	if err != nil && !isForbidden(err) {
		return result, receiveError(err)
	}
	if err != nil {
		return result, nil
	}
	result.read(config)
	if err := s.checkConfig(config, result.deadLetter); err != nil {
		return result, err
	}
	return result, s.checkDeadLetterTopic(ctx, result.deadLetter)
}

// assumeSettings returns settings that are safe for any subscription.
func (s *subscription) assumeSettings() (settings, error) {
	name, err := fullName(s.client, subscriptions, "subscription", s.nameOrID)
	result := settings{name: name, ackDeadline: defaultAckDeadline, limit: ack.UnknownLimit, retentions: []time.Duration{defaultRetention, longestRetention}}
	return result, err
}

func (s *settings) read(config *pubsubpb.Subscription) {
	s.ackDeadline = cmp.Or(time.Duration(config.GetAckDeadlineSeconds())*time.Second, defaultAckDeadline)
	s.wasRead = true
	s.topic = config.GetTopic()
	s.isOrdered = config.GetEnableMessageOrdering()
	s.isOrphaned = s.topic == deletedTopic
	own := cmp.Or(config.GetMessageRetentionDuration().AsDuration(), defaultRetention)
	s.retentions = []time.Duration{max(own, config.GetTopicMessageRetentionDuration().AsDuration())}
	policy := config.GetDeadLetterPolicy()
	if policy.GetDeadLetterTopic() == "" {
		s.limit = 0
		return
	}
	s.limit = cmp.Or(int(policy.GetMaxDeliveryAttempts()), defaultMaxDeliveryAttempts)
	s.deadLetter = policy.GetDeadLetterTopic()
}

// subject returns the id of the topic, or that of the subscription if the topic is unknown.
func (s *settings) subject() string {
	if s.topic == "" || s.isOrphaned {
		return path.Base(s.name)
	}
	return path.Base(s.topic)
}

func (s *subscription) checkConfig(config *pubsubpb.Subscription, deadLetter string) error {
	if config.GetDetached() {
		return broker.Closed("pubsub", errors.New("the subscription is detached from its topic: create a new one"))
	}
	if setting := exportSetting(config); setting != "" {
		return &countersign.MalformedError{Field: "subscription's " + setting, Reason: "is set, so its messages go elsewhere: use a pull subscription"}
	}
	if s.options.ExactlyOnce && !config.GetEnableExactlyOnceDelivery() {
		return &countersign.MalformedError{
			Field:  "subscription's EnableExactlyOnceDelivery",
			Reason: "is off, so no acknowledgment is confirmed: turn it on, or SourceOptions.ExactlyOnce off",
		}
	}
	if deadLetter == config.GetTopic() && config.GetFilter() == "" {
		return &countersign.MalformedError{Field: deadLetterField, Reason: "names the subscription's own topic, so a rejected message would come for ever: choose another topic"}
	}
	return nil
}

// exportSetting returns the name of the setting that keeps a subscription from being pulled, or "".
func exportSetting(config *pubsubpb.Subscription) string {
	switch {
	case config.GetPushConfig().GetPushEndpoint() != "":
		return "PushConfig"
	case config.GetBigqueryConfig().GetTable() != "":
		return "BigqueryConfig"
	case config.GetCloudStorageConfig().GetBucket() != "":
		return "CloudStorageConfig"
	case config.GetBigtableConfig().GetTable() != "":
		return "BigtableConfig"
	}
	return ""
}

// checkDeadLetterTopic refuses a topic that is known to discard dead letters, or to be missing.
// One that can't be reached loses nothing, because publishing fails too.
func (s *subscription) checkDeadLetterTopic(ctx context.Context, topic string) error {
	if topic == "" {
		return nil
	}
	drops, err := s.routes.drops(ctx, topic)
	if status.Code(err) == codes.NotFound {
		return &countersign.MalformedError{Field: deadLetterField, Reason: "names " + topic + ", which does not exist: create it"}
	}
	if drops {
		return &countersign.MalformedError{Field: deadLetterField, Reason: "names " + topic + ", which has no subscription, so dead letters would be lost: create one"}
	}
	return nil
}

// receiveError ends the source if its subscription or its client is gone.
func receiveError(err error) error {
	if status.Code(err) == codes.NotFound || isClientClosed(err) {
		return broker.Closed("pubsub", err)
	}
	return err
}

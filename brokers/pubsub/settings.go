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
	deadLetter  string          // the name of the policy's topic; empty if there is none, or it would lose letters
	retentions  []time.Duration // those that the subscription may have

	// These are known only if the client may read the subscription.
	wasRead       bool
	topic         string
	isOrdered     bool
	isOrphaned    bool  // its topic is deleted
	isUnconfirmed bool  // SourceOptions.ExactlyOnce is set, and the subscription's setting is off
	warning       error // the problems with which the source goes on, or nil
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
	if err := s.checkConfig(config, &result); err != nil {
		return result, err
	}
	err = s.checkDeadLetterTopic(ctx, &result)
	return result, err
}

// hasStarted reports whether an earlier reading has accepted the settings.
func (s *subscription) hasStarted() bool { return s.settings.Cached() != nil }

// warn adds a problem with which the source goes on.
func (s *settings) warn(problem string) {
	s.warning = errors.Join(s.warning, errors.New("pubsub: "+problem))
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
	if s.isOrphaned {
		s.warn("the subscription's topic is deleted, so it gets no new messages, not even from a new topic of that name: " +
			"create the subscription again")
	}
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

func (s *subscription) checkConfig(config *pubsubpb.Subscription, known *settings) error {
	if config.GetDetached() {
		return broker.Closed("pubsub", errors.New("the subscription is detached from its topic: create a new one"))
	}
	if setting := exportSetting(config); setting != "" {
		return &countersign.MalformedError{Field: "subscription's " + setting, Reason: "is set, so its messages go elsewhere: use a pull subscription"}
	}
	if s.options.ExactlyOnce && !config.GetEnableExactlyOnceDelivery() {
		const field = "subscription's EnableExactlyOnceDelivery"
		const reason = "is off, so no acknowledgment is confirmed: turn it on, or SourceOptions.ExactlyOnce off"
		if !s.hasStarted() {
			return &countersign.MalformedError{Field: field, Reason: reason}
		}
		known.isUnconfirmed = true
		known.warn("the " + field + " " + reason)
	}
	if known.deadLetter == config.GetTopic() && config.GetFilter() == "" {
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

// checkDeadLetterTopic leaves the dead letters to the store if the policy's topic is missing or would discard them.
// That can happen by itself: by default, Pub/Sub deletes a subscription that nobody has read for 31 days. With
// DropRejected, the store may not keep them, so the settings are refused.
func (s *subscription) checkDeadLetterTopic(ctx context.Context, known *settings) error {
	topic := known.deadLetter
	if topic == "" {
		return nil
	}
	var problem, remedy string
	switch drops, err := dropsMessages(ctx, s.client, topic); {
	case status.Code(err) == codes.NotFound:
		problem, remedy = "does not exist", "create it, with "+lastingSubscription
	case drops:
		problem, remedy = "has no subscription", "create "+lastingSubscription
	case s.hasStarted():
		return err // after an error, the former result stays
	default:
		return nil // the topic is checked again before each dead letter
	}
	if s.options.DropRejected {
		reason := "names " + topic + ", which " + problem + ", so dead letters would be lost: " + remedy
		return &countersign.MalformedError{Field: deadLetterField, Reason: reason}
	}
	known.deadLetter = ""
	known.warn("the dead-letter topic " + topic + " " + problem + ", so the database keeps rejected messages, " +
		"and one that crashes its consumer in every delivery can be lost: " + remedy)
	return nil
}

const lastingSubscription = "a subscription that never expires (--expiration-period=never)"

// receiveError ends the source if its subscription or its client is gone.
func receiveError(err error) error {
	if status.Code(err) == codes.NotFound || isClientClosed(err) {
		return broker.Closed("pubsub", err)
	}
	return err
}

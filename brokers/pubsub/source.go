package pubsub

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"path"
	"strings"
	"sync/atomic"
	"time"
	"unicode/utf8"

	gcppubsub "cloud.google.com/go/pubsub/v2"
	"cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	"github.com/countersign/countersign/internal/pull"
	"github.com/googleapis/gax-go/v2"
	"github.com/googleapis/gax-go/v2/apierror"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// SourceOptions are the options of [Source]. The zero value is useful.
type SourceOptions struct {
	// Key returns what identifies the message for its sender. Nil takes the attribute [HeaderID], or, without it, the
	// message's ID. A sender that retries can publish one event twice, with two such IDs: take its own id then.
	// Key is called concurrently, and must not change msg.
	//
	// If Key returns "", the message becomes a dead letter, whose replay calls Key again. If nobody would keep that
	// letter, the message stays at the broker, and the consumer ends with a [*countersign.MalformedError].
	//
	// A dead letter that is published again keeps its key: Key is first called on a copy that has the letter's
	// [HeaderSenderID] as its id. If the result is not the letter's [HeaderID], Key is called on the unchanged letter.
	Key func(msg *pubsubpb.PubsubMessage) string
	// OrderKey returns the [ack.Message].OrderKey of a message that Pub/Sub does not order, or "" if it needs no order. Nil takes the
	// key or the owner with which a relay has published it. It is called like Key.
	OrderKey func(msg *pubsubpb.PubsubMessage) string

	// ExactlyOnce says that the subscription has EnableExactlyOnceDelivery. Only then are acknowledgments confirmed.
	// The source checks it if it may read the subscription, and otherwise believes you.
	ExactlyOnce bool

	// DropRejected keeps the bodies of messages out of the consumer's store. A rejected message is then lost, unless
	// the source sees a DeadLetterPolicy.
	DropRejected bool
}

// Source returns the messages of a pull subscription, for [ack.Gate.Run] and [ack.Once]. subscription is its id or its name.
// Source makes no request, and returns nil if client is nil.
//
//   - The subscription's AckDeadlineSeconds is the lease. Only the consumer extends it, up to its cap. For a gate, make it at
//     least as long as the contract's lease, which is 30 seconds by default.
//   - A handler gets the attributes as [ack.Message].Headers, and the id of the topic as Subject. If the source may not read the
//     subscription, or its topic is deleted, the Subject is the id of the subscription.
//   - With EnableMessageOrdering, the messages of an ordering key are handled one after another, and one that fails holds up its key.
//   - A message that is given back comes again after the delay, which is at most ten minutes. Pub/Sub counts deliveries only
//     with a DeadLetterPolicy. The delay grows without one too, because the store counts the attempts.
//   - A rejected message is published to the topic of the DeadLetterPolicy, and acknowledged only after that. The copy
//     gets [HeaderID] and [HeaderReason] if there is room. Attributes that begin with "goog" are reserved, and get "x-"
//     before their name.
//   - Without a policy, or if its topic refuses the message as too large or for its schema, the consumer keeps the
//     message as a dead letter in its store. In a loop of your own, Reject then fails, and the message comes again.
//   - With a DeadLetterPolicy, the source is an [ack.LimitedSource]: an outage of the database uses up no attempts. If the subscription
//     may be ordered too, each pull asks for one message, so that none loses an attempt to an earlier one of its key.
//   - A redrive from the dead letters gives a message a new id. If that id is the key and the effect may have happened,
//     a gate never gives the message back, because the policy can take it before its last attempt. It tries again
//     itself, and makes a dead letter with [HeaderID] if it stops first. After a crash it can't, so set
//     [SourceOptions].Key for a gate.
//   - A message that still fails shortly before the end of the MessageRetentionDuration is rejected.
//
// The source reads the subscription before the first message, and then every minute.
//
//   - At the start, Receive returns a [*countersign.MalformedError] if it is no pull subscription, if ExactlyOnce is
//     wrong, or if the dead-letter topic is the subscription's own. With DropRejected, it also does so if that topic is
//     missing or has no subscription.
//   - If such a setting appears later, the source reports it, and takes no messages until it is corrected. If only
//     ExactlyOnce has become wrong, the source goes on without confirming acknowledgments.
//   - If the dead-letter topic is missing or has no subscription, the store keeps rejected messages. If the
//     subscription's own topic is deleted, the source handles the messages that are left. It reports both once a
//     minute, with an error of Receive that ends no consumer.
//   - If the client is closed, or the subscription is deleted or detached, the error matches [countersign.ErrClosed].
//
// The client needs pubsub.subscriptions.consume, and pubsub.topics.publish on the dead-letter topic. The role of a subscriber
// lacks pubsub.subscriptions.get. Without that, the source uses a lease of 10 seconds, assumes a retention of seven days,
// keeps the order of all ordering keys, and sees no DeadLetterPolicy: it can't tell which delivery is the last, and the
// store keeps rejected messages.
func Source(client *gcppubsub.Client, subscription string, o SourceOptions) ack.Source {
	if client == nil {
		return nil
	}
	s := newSubscription(client, subscription, o)
	return pull.New(pull.Broker{
		Fetch:           s.pull,
		Acknowledge:     s.acknowledge,
		SetLease:        s.modifyAckDeadline,
		DecodeLetter:    s.decodeLetter,
		ErrorCode:       errorCode,
		FetchSize:       s.fetchSize,
		DeliveryLimit:   s.deliveryLimit,
		Confirms:        o.ExactlyOnce,
		AcknowledgeSize: ackSize,
		MaxLease:        maxAckDeadline,
		StopGrace:       time.Second, // for an answer that is on its way; an idle pull is cancelled
	})
}

const (
	pullSize       = 100
	ackSize        = 32 // far below the limit: a batch that is full doesn't wait
	maxAckDeadline = 10 * time.Minute
	pullTimeout    = 2 * time.Minute // ends a pull on a connection that has gone silent
)

// letterRouteAge is how long a check of the dead-letter topic serves for more dead letters. It is short because a topic
// that has just lost its subscription accepts a letter, and discards it.
const letterRouteAge = time.Second

// largeAnswers lifts gRPC's limit of 4 MB, which the client does only for connections that it dials itself.
var largeAnswers = gax.WithGRPCOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32))

// A subscription makes the requests of a source.
type subscription struct {
	client   *gcppubsub.Client
	nameOrID string
	options  SourceOptions
	settings pull.Settings[settings]
	routes   routes // of dead letters

	// hasNoPolicy says that the latest message has come without a count of attempts. Only a DeadLetterPolicy turns that on.
	hasNoPolicy atomic.Bool
	reported    atomic.Pointer[settings] // the latest ones whose warning was reported
}

func newSubscription(client *gcppubsub.Client, nameOrID string, o SourceOptions) *subscription {
	s := &subscription{client: client, nameOrID: nameOrID, options: o, routes: routes{client: client, maxAge: letterRouteAge}}
	s.settings.Read = s.readSettings
	return s
}

func (s *subscription) deliveryLimit() int {
	if known := s.settings.Cached(); known != nil && known.limit != ack.UnknownLimit {
		return known.limit
	}
	if s.hasNoPolicy.Load() {
		return 0
	}
	return ack.UnknownLimit
}

// fetchSize is 1 for a subscription that may be ordered and may have a limit. A larger pull would count as an attempt for the
// messages that wait behind the first one of their key.
func (s *subscription) fetchSize() int {
	known := s.settings.Cached()
	mayBeOrdered := known == nil || !known.wasRead || known.isOrdered
	if mayBeOrdered && s.deliveryLimit() != 0 {
		return 1
	}
	return pullSize
}

func (s *subscription) pull(ctx context.Context, size int) (pull.Batch, error) {
	known, err := s.settings.Get(ctx)
	if err != nil {
		return pull.Batch{}, err
	}
	if known.warning != nil && s.reported.Swap(known) != known {
		return pull.Batch{}, known.warning
	}
	ctx, cancel := context.WithTimeout(ctx, pullTimeout)
	defer cancel()
	request := &pubsubpb.PullRequest{Subscription: known.name, MaxMessages: int32(min(size, s.fetchSize()))}
	response, err := s.client.SubscriptionAdminClient.Pull(ctx, request, noRetry, largeAnswers)
	if status.Code(err) == codes.DeadlineExceeded { // that is how Pub/Sub can end an idle pull
		return pull.Batch{}, nil
	}
	if status.Code(err) == codes.FailedPrecondition { // the settings may say why
		s.settings.Expire()
	}
	if err != nil {
		return pull.Batch{}, receiveError(err)
	}
	batch := pull.Batch{Lease: known.ackDeadline}
	for _, received := range response.GetReceivedMessages() {
		s.hasNoPolicy.Store(received.GetDeliveryAttempt() == 0)
		batch.Messages = append(batch.Messages, s.newMessage(known, received))
	}
	return batch, nil
}

// clientTracePrefix is before the trace headers that Google's own clients set.
const clientTracePrefix = "googclient_"

func (s *subscription) newMessage(known *settings, received *pubsubpb.ReceivedMessage) pull.Message {
	msg := received.GetMessage()
	attributes := msg.GetAttributes()
	m := pull.Message{Message: broker.ReadHeaders(maps.All(attributes)), Handle: received.GetAckId()}
	m.ID = msg.GetMessageId()
	m.Payload = bytes.Clone(msg.GetData()) // the data are needed again if a handler changes them and fails
	m.ReceiveCount = int(received.GetDeliveryAttempt())
	m.LastDelivery = known.limit > 0 && m.ReceiveCount >= known.limit
	if published := msg.GetPublishTime(); published != nil {
		m.PublishedAt = published.AsTime()
	}
	if m.Traceparent == "" {
		m.Traceparent = attributes[clientTracePrefix+broker.HeaderTraceparent]
		m.Tracestate = attributes[clientTracePrefix+broker.HeaderTracestate]
	}
	m.ExpiresAt = broker.Expiry(m.PublishedAt, known.retentions...)
	switch key := msg.GetOrderingKey(); {
	case key != "" && known.isOrdered:
		m.Group = key
		m.OrderKey = key
		m.OrderedBySource = true
	case key != "" && !known.wasRead: // the consumer keeps the order, whether Pub/Sub does or not
		m.OrderKey = key
	case s.options.OrderKey != nil:
		m.OrderKey = s.options.OrderKey(msg)
	default:
		m.OrderKey = broker.ReadOrderKey(maps.All(attributes))
		if m.OrderKey == "" && key != "" { // the handler gets it, but the subscription has not asked for an order
			m.OrderKey = key
			m.OrderedBySource = true
		}
	}
	m.Subject = known.subject()
	m.Kind = cmp.Or(m.Kind, m.Subject)
	m.Headers = broker.EnvelopeHeaders(maps.All(attributes))
	m.WasDeadLetter = m.WasDeadLetter || attributes[sourceAttribute] != ""
	m.Keeper = broker.Keeper(known.deadLetter != "", s.options.DropRejected)
	m.Envelope = func() ack.Envelope {
		headers := broker.EnvelopeHeaders(maps.All(attributes))
		return ack.Envelope{Subject: cmp.Or(known.topic, known.name), RoutingKey: []byte(msg.GetOrderingKey()), Headers: headers, Body: msg.GetData()}
	}
	s.setKey(&m.Message, msg)
	// Only a policy turns the count on. Pub/Sub honours its MaxDeliveryAttempts "on a best effort basis".
	m.MayLeaveEarly = m.ReceiveCount > 0
	m.IsUnconfirmed = known.isUnconfirmed
	if known.deadLetter != "" {
		m.DeadLetter = func(ctx context.Context, key, reason string) error {
			return s.publishDeadLetter(ctx, known.deadLetter, msg, key, reason)
		}
	}
	return m
}

// sourceAttribute is one of the attributes that a DeadLetterPolicy adds to the messages that it forwards.
const sourceAttribute = "CloudPubSubDeadLetterSourceSubscription"

// setKey replaces the Key that m has from its attributes, if the option or the message's ID decides.
func (s *subscription) setKey(m *ack.Message, msg *pubsubpb.PubsubMessage) {
	m.KeyIsCustom = s.options.Key != nil
	m.IDIsPosition = !m.KeyIsCustom && m.Key == "" // an ID is unique only within its topic
	if m.KeyIsCustom {
		m.Key = s.keyOf(msg)
	} else {
		m.Key = cmp.Or(m.Key, msg.GetMessageId())
	}
}

// keyOf returns what the Key function makes of a message, which may be a dead letter that has come back.
func (s *subscription) keyOf(msg *pubsubpb.PubsubMessage) string {
	senderID := msg.GetAttributes()[HeaderSenderID]
	if senderID == "" {
		return s.options.Key(msg)
	}
	asSent := proto.CloneOf(msg)
	asSent.Attributes[HeaderID] = senderID
	return broker.KeyOfLetter(s.options.Key, msg, asSent, msg.GetAttributes()[HeaderID])
}

func (s *subscription) acknowledge(ctx context.Context, ackIDs []string) []error {
	request := &pubsubpb.AcknowledgeRequest{Subscription: s.settings.Cached().name, AckIds: ackIDs}
	return ackErrors(ackIDs, s.client.SubscriptionAdminClient.Acknowledge(ctx, request, noRetry))
}

func (s *subscription) modifyAckDeadline(ctx context.Context, ackIDs []string, seconds int32) []error {
	request := &pubsubpb.ModifyAckDeadlineRequest{Subscription: s.settings.Cached().name, AckIds: ackIDs, AckDeadlineSeconds: seconds}
	return ackErrors(ackIDs, s.client.SubscriptionAdminClient.ModifyAckDeadline(ctx, request, noRetry))
}

// ackErrors returns what the error of a request means for each of its ack ids. With exactly-once delivery,
// one id fails the whole request, and the error's metadata name it.
func ackErrors(ackIDs []string, err error) []error {
	errs := make([]error, len(ackIDs))
	if err == nil {
		return errs
	}
	var failures map[string]string
	if apiErr, ok := apierror.FromError(err); ok {
		failures = apiErr.Metadata()
	}
	namesIDs := false
	for _, id := range ackIDs {
		namesIDs = namesIDs || failures[id] != ""
	}
	for i, id := range ackIDs {
		failure := failures[id]
		switch {
		case failure != "" && !strings.HasPrefix(failure, "TRANSIENT_"):
			errs[i] = status.Error(codes.InvalidArgument, "pubsub: the delivery is no longer valid: "+failure)
		case namesIDs || isTransient(err):
			// Google's clients disagree on whether the ids beside a failed one have succeeded. A repetition tells.
			errs[i] = pull.Transient(err)
		default:
			errs[i] = err
		}
	}
	return errs
}

func isTransient(err error) bool {
	switch status.Code(err) {
	case codes.Aborted, codes.DeadlineExceeded, codes.Internal, codes.ResourceExhausted, codes.Unavailable:
		return true
	}
	return false
}

var (
	errLetterTooLarge = ack.Safe(errors.New("pubsub: the message is too large to be published again"))
	errNoRoomForKey   = ack.Safe(errors.New("pubsub: the dead letter has no room for its key"))
)

// publishDeadLetter copies a message to a topic. If the topic refuses it, would discard it or is missing, the
// consumer's store gets it.
func (s *subscription) publishDeadLetter(ctx context.Context, topic string, msg *pubsubpb.PubsubMessage, key, reason string) error {
	drops, err := s.routes.drops(ctx, topic)
	if err != nil && status.Code(err) != codes.NotFound { // Publish finds a missing topic
		return err
	}
	if drops {
		return broker.KeepInStore(ctx, ack.Safe(fmt.Errorf("pubsub: %s has no subscription: create %s", topic, lastingSubscription)))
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
	if status.Code(err) == codes.NotFound {
		return broker.KeepInStore(ctx, ack.Safe(fmt.Errorf("pubsub: %s does not exist: create it, with %s", topic, lastingSubscription)))
	}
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

// decodeLetter is the method of [ack.ReplaySource]. The envelope has the whole name of the topic as its subject.
func (s *subscription) decodeLetter(e ack.Envelope) (ack.Message, error) {
	m := broker.ReadEnvelope(e, path.Base(e.Subject))
	m.OrderKey = cmp.Or(m.OrderKey, string(e.RoutingKey))
	m.IDIsPosition = true
	if m.Traceparent == "" {
		m.Traceparent = m.Headers.Get(clientTracePrefix + broker.HeaderTraceparent)
		m.Tracestate = m.Headers.Get(clientTracePrefix + broker.HeaderTracestate)
	}
	m.KeyIsCustom = s.options.Key != nil
	m.WasDeadLetter = m.WasDeadLetter || m.Headers.Get(sourceAttribute) != ""
	if e.NeedsKey {
		s.setKey(&m, &pubsubpb.PubsubMessage{
			MessageId: e.ID, PublishTime: timestamppb.New(e.PublishedAt), OrderingKey: string(e.RoutingKey),
			Attributes: maps.Collect(broker.HeaderTexts(e.Headers)), Data: e.Body,
		})
	}
	return m, nil
}

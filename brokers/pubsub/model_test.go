package pubsub_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	gcppubsub "cloud.google.com/go/pubsub/v2"
	"cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/pubsub"
	"github.com/stretchr/testify/require"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// A model is one subscription that does what the documentation says and pstest doesn't: a pull waits, it returns several
// messages of one ordering key, and with exactly-once delivery, a request fails for single ack ids. It answers in the layer,
// so it needs no socket, and works with the clock of synctest.
type model struct {
	*testing.T
	client *gcppubsub.Client
	layer  *layer

	mu       sync.Mutex
	config   *pubsubpb.Subscription
	messages []*modelMessage
	dead     []string // the bodies that the dead-letter policy has taken
	// extraAttempts is how often a message is delivered beyond the limit of its policy, which is approximate. It can be
	// negative.
	extraAttempts int32
	// failure returns why a valid ack id fails, or "". It can be nil.
	failure func(body string) string
}

type modelMessage struct {
	*pubsubpb.PubsubMessage
	attempts int32
	deadline time.Time
}

func (m *modelMessage) ackID() string       { return fmt.Sprint(m.MessageId, ":", m.attempts) }
func (m *modelMessage) isOutstanding() bool { return time.Now().Before(m.deadline) }

// onModel runs a test in virtual time.
func onModel(t *testing.T, config *pubsubpb.Subscription, test func(s *model)) {
	synctest.Test(t, func(t *testing.T) {
		s := &model{T: t, config: config}
		s.client, s.layer = connect(t, "127.0.0.1:1") // nothing dials it
		s.layer.inject(s.answer)
		test(s)
	})
}

func (s *model) source(o pubsub.SourceOptions) ack.Source {
	o.DropRejected = true
	return pubsub.Source(s.client, "subscription", o)
}

// hideSettings gives the client the role of a subscriber.
func (s *model) hideSettings() {
	s.layer.inject(func(ctx context.Context, request any) (proto.Message, error) {
		if _, err := denyReading(ctx, request); err != nil {
			return nil, err
		}
		return s.answer(ctx, request)
	})
}

func (s *model) sendKeys(orderingKey string, keys ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, key := range keys {
		s.messages = append(s.messages, &modelMessage{PubsubMessage: &pubsubpb.PubsubMessage{
			MessageId: "id-" + key, Data: []byte(key), OrderingKey: orderingKey, PublishTime: timestamppb.Now(), Attributes: texts{pubsub.HeaderID: key},
		}})
	}
}

func (s *model) size() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.messages)
}

func (s *model) answer(ctx context.Context, request any) (proto.Message, error) {
	if r, ok := request.(*pubsubpb.PullRequest); ok {
		return s.pull(ctx, int(r.MaxMessages))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch r := request.(type) {
	case *pubsubpb.GetSubscriptionRequest:
		config := proto.CloneOf(s.config)
		config.Topic = cmp.Or(config.Topic, "projects/p/topics/topic")
		return config, nil
	case *pubsubpb.AcknowledgeRequest:
		return s.eachID(r.AckIds, s.remove)
	case *pubsubpb.ModifyAckDeadlineRequest:
		return s.eachID(r.AckIds, func(m *modelMessage) { m.deadline = time.Now().Add(time.Duration(r.AckDeadlineSeconds) * time.Second) })
	}
	return nil, errDenied
}

// pull ends an idle request with an error, which Pub/Sub is known to do.
func (s *model) pull(ctx context.Context, size int) (proto.Message, error) {
	for range 200 {
		if taken := s.take(size); len(taken) > 0 {
			return &pubsubpb.PullResponse{ReceivedMessages: taken}, nil
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
	return nil, status.Error(codes.DeadlineExceeded, "Deadline Exceeded")
}

func (s *model) take(size int) []*pubsubpb.ReceivedMessage {
	s.mu.Lock()
	defer s.mu.Unlock()
	locked := map[string]bool{}
	for _, m := range s.messages {
		if s.config.EnableMessageOrdering && m.OrderingKey != "" && m.isOutstanding() {
			locked[m.OrderingKey] = true
		}
	}
	limit := s.config.GetDeadLetterPolicy().GetMaxDeliveryAttempts()
	var taken []*pubsubpb.ReceivedMessage
	for _, m := range slices.Clone(s.messages) {
		if len(taken) == size || m.isOutstanding() || locked[m.OrderingKey] {
			continue
		}
		if limit > 0 && m.attempts >= limit+s.extraAttempts {
			s.remove(m)
			s.dead = append(s.dead, string(m.Data))
			continue
		}
		m.attempts++
		m.deadline = time.Now().Add(time.Duration(max(s.config.AckDeadlineSeconds, 10)) * time.Second)
		taken = append(taken, &pubsubpb.ReceivedMessage{AckId: m.ackID(), Message: m.PubsubMessage, DeliveryAttempt: min(m.attempts, limit)})
	}
	return taken
}

func (s *model) remove(m *modelMessage) {
	s.messages = slices.DeleteFunc(s.messages, func(other *modelMessage) bool { return other == m })
}

const invalidAckID = "PERMANENT_FAILURE_INVALID_ACK_ID"

// eachID applies nothing if one id fails. The documentation leaves that open, and it is the worse case.
func (s *model) eachID(ackIDs []string, apply func(*modelMessage)) (proto.Message, error) {
	var valid []*modelMessage
	failures := texts{}
	for _, id := range ackIDs {
		at := slices.IndexFunc(s.messages, func(m *modelMessage) bool { return m.ackID() == id && m.isOutstanding() })
		if at < 0 {
			failures[id] = invalidAckID
			continue
		}
		valid = append(valid, s.messages[at])
		if s.failure != nil {
			if failure := s.failure(string(s.messages[at].Data)); failure != "" {
				failures[id] = failure
			}
		}
	}
	if len(failures) > 0 && s.config.EnableExactlyOnceDelivery {
		failed, err := status.New(codes.InvalidArgument, "Some acknowledgement ids in the request were invalid.").
			WithDetails(&errdetails.ErrorInfo{Reason: "EXACTLY_ONCE_ACKID_FAILURE", Domain: "pubsub.googleapis.com", Metadata: failures})
		require.NoError(s, err)
		return nil, failed.Err()
	}
	for _, m := range valid {
		apply(m)
	}
	return &emptypb.Empty{}, nil
}

package pubsub_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/pubsub"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

func TestDeadLetterKeepsWhatPubSubAllows(t *testing.T) {
	t.Parallel()
	hundred := texts{}
	for i := range 100 {
		hundred[fmt.Sprint("a", i)] = ""
	}
	for name, c := range map[string]struct {
		key        string
		sent, want texts
	}{
		"ordinary":       {"k", texts{"tenant": "7"}, texts{"tenant": "7", pubsub.HeaderID: "k", pubsub.HeaderReason: "on purpose"}},
		"reserved":       {"", texts{"googclient_schemaencoding": "JSON"}, texts{"x-googclient_schemaencoding": "JSON", pubsub.HeaderReason: "on purpose"}},
		"no room":        {"k", hundred, hundred},
		"key too long":   {strings.Repeat("k", 1025), nil, texts{pubsub.HeaderReason: "on purpose"}},
		"key is no text": {"\xff", nil, texts{pubsub.HeaderReason: "on purpose"}},
	} {
		s := newServer(t)
		dead := s.newQueue("dead", nil)
		q := s.newQueue("orders", policyTo(dead.id, 5))
		require.NoError(t, q.send(t.Context(), "customer", []byte("body"), c.sent))
		source := q.source(pubsub.SourceOptions{Key: func(*pubsubpb.PubsubMessage) string { return c.key }})
		require.NoError(t, pulltest.Receive(t, source).Reject(t.Context(), "on purpose"), name)
		letters := dead.published()
		require.Len(t, letters, 1, name)
		assert.Equal(t, "body", string(letters[0].Data), name)
		assert.Equal(t, "customer", letters[0].OrderingKey, name)
		assert.Equal(t, c.want, letters[0].Attributes, name)
		assert.Zero(t, q.size(), name)
	}
}

func TestRejectedMessageIsDroppedOnlyWithoutAPolicy(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	dead := s.newQueue("dead", nil)
	for i, config := range []*pubsubpb.Subscription{nil, policyTo(dead.id, 5)} {
		q := s.newQueue(fmt.Sprint("orders", i), config)
		q.sendKeys("", "a")
		require.NoError(t, pulltest.Receive(t, q.source(dropRejected)).Reject(t.Context(), "on purpose"))
		assert.Len(t, dead.published(), i)
		assert.Zero(t, q.size())
	}
}

func TestUncheckedTopicWithoutASubscriptionGetsNoDeadLetter(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	s.newTopic("unread")
	q := s.newQueue("orders", policyTo("unread", 5))
	q.sendKeys("", "a")
	q.layer.inject(refuse[*pubsubpb.ListTopicSubscriptionsRequest](status.Error(codes.Unavailable, "away")))
	d := pulltest.Receive(t, q.source(pubsub.SourceOptions{}))
	q.layer.inject(nil)
	assert.ErrorContains(t, d.Reject(t.Context(), "on purpose"), "no subscription")
	assert.Equal(t, 1, q.size())
}

func TestMessageThatTheTopicRefusesIsKeptInTheStore(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	dead := s.newQueue("dead", nil)
	q := s.newQueue("orders", policyTo(dead.id, 5))
	require.NoError(t, q.send(t.Context(), "", []byte("body"), nil))
	q.layer.inject(refuse[*pubsubpb.PublishRequest](status.Error(codes.InvalidArgument, "Invalid data in message: Message failed schema validation.")))
	pulltest.CheckLetterInStore(t, q.source(pubsub.SourceOptions{}), []byte("body"))
	q.awaitEmpty()
}

func TestPolicyTakesARejectedMessageThatWeMayNotCopy(t *testing.T) {
	onModel(t, policyTo("dead", 5), func(s *model) { // the model lets nobody publish
		s.sendKeys("", "a")
		noKey := pubsub.SourceOptions{Key: func(*pubsubpb.PubsubMessage) string { return "" }}
		c := pulltest.Consume(s, pubsub.Source(s.client, "subscription", noKey), ack.Options{}, nil)
		pulltest.Await(s, "an empty subscription", func() bool { return s.size() == 0 })
		assert.Equal(s, []string{"a"}, s.dead)
		assert.Len(s, c.Refusals(), 1)
	})
}

// lossesOfTheDeadLetterTopic are the ways in which the topic "dead" can stop keeping letters, by their warnings.
var lossesOfTheDeadLetterTopic = map[string]func(dead *queue){
	"has no subscription": func(dead *queue) { require.NoError(dead, dead.unsubscribe(dead.Context())) },
	"does not exist": func(dead *queue) { // pstest refuses to delete the topic of a policy
		dead.layer.inject(func(_ context.Context, request any) (proto.Message, error) {
			if r, ok := request.(interface{ GetTopic() string }); ok && r.GetTopic() == dead.config.Topic {
				return nil, status.Error(codes.NotFound, "the topic is deleted")
			}
			return nil, nil
		})
	},
}

func TestSourceStartsWithADeadLetterTopicThatKeepsNothing(t *testing.T) {
	t.Parallel()
	for warning, lose := range lossesOfTheDeadLetterTopic {
		s := newServer(t)
		dead := s.newQueue("dead", nil)
		q := s.newQueue("orders", policyTo(dead.id, 5))
		q.sendKeys("", "a")
		lose(dead)
		assert.ErrorIs(t, pulltest.ReceiveError(t, q.source(dropRejected)), countersign.ErrMalformed, warning)

		source := q.source(pubsub.SourceOptions{})
		err := pulltest.ReceiveError(t, source)
		assert.ErrorContains(t, err, "topics/dead "+warning)
		assert.ErrorContains(t, err, "--expiration-period=never")
		assert.NotErrorIs(t, err, countersign.ErrRefused)
		pulltest.CheckLetterInStore(t, source, []byte("a"))
		q.awaitEmpty()
		assert.Empty(t, dead.published())
	}
}

func TestStoreKeepsALetterWhoseTopicWasLostSinceTheLastReading(t *testing.T) {
	t.Parallel()
	for _, lose := range lossesOfTheDeadLetterTopic {
		s := newServer(t)
		dead := s.newQueue("dead", nil)
		q := s.newQueue("orders", policyTo(dead.id, 5))
		q.sendKeys("", "first")
		source := q.source(pubsub.SourceOptions{})
		_, err := pulltest.Receive(t, source).Ack(t.Context())
		require.NoError(t, err)
		lose(dead)
		q.sendKeys("", "second")
		pulltest.CheckLetterInStore(t, source, []byte("second"))
		q.awaitEmpty()
		assert.Empty(t, dead.published())
	}
}

// expireDeadLetters lets the model's dead-letter topic have no subscription while isExpired is set.
func (s *model) expireDeadLetters(isExpired *atomic.Bool) {
	s.layer.inject(func(ctx context.Context, request any) (proto.Message, error) {
		if _, isList := request.(*pubsubpb.ListTopicSubscriptionsRequest); isList && isExpired.Load() {
			return &pubsubpb.ListTopicSubscriptionsResponse{}, nil
		}
		return s.answer(ctx, request)
	})
}

func TestConsumerOutlastsTheExpiryOfItsDeadLetterSubscription(t *testing.T) {
	for _, c := range []struct {
		options  pubsub.SourceOptions
		keepers  []ack.Keeper // of the messages that are handled: before the expiry, after it, and after the repair
		isPaused bool
	}{
		{pubsub.SourceOptions{}, []ack.Keeper{ack.KeptByBroker, ack.KeptByStore, ack.KeptByBroker}, false},
		{dropRejected, slices.Repeat([]ack.Keeper{ack.KeptOnlyByBroker}, 3), true},
	} {
		onModel(t, policyTo("dead", 5), func(s *model) {
			var isExpired atomic.Bool
			s.expireDeadLetters(&isExpired)
			var log pulltest.Log
			keepers := make(chan ack.Keeper, 3)
			source := pubsub.Source(s.client, "subscription", c.options)
			consumer := pulltest.Consume(s, source, ack.Options{Logger: log.Logger()}, func(_ context.Context, m ack.Message) error {
				keepers <- m.Keeper
				return nil
			})
			for i, expired := range []bool{false, true, false} {
				isExpired.Store(expired)
				time.Sleep(2 * time.Minute)
				s.sendKeys("", fmt.Sprint(i))
				time.Sleep(time.Minute)
				assert.Equal(s, expired && c.isPaused, s.size() > 0, "step %d", i)
			}
			consumer.Stop()
			assert.Equal(s, c.keepers, []ack.Keeper{<-keepers, <-keepers, <-keepers})
			assert.NotZero(s, log.Count("has no subscription"))
		})
	}
}

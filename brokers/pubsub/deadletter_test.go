package pubsub_test

import (
	"fmt"
	"strings"
	"testing"

	"cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/pubsub"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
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

package pubsub_test

import (
	"context"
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

func TestUnsafeSettingsAreRefusedByName(t *testing.T) {
	t.Parallel()
	for i, c := range []struct {
		config  *pubsubpb.Subscription
		options pubsub.SourceOptions
		field   string
	}{
		{policyTo("orders", 5), pubsub.SourceOptions{}, "subscription's DeadLetterPolicy"},
		{nil, pubsub.SourceOptions{DropRejected: true, ExactlyOnce: true}, "subscription's EnableExactlyOnceDelivery"},
		{policyTo("unread", 5), dropRejected, "subscription's DeadLetterPolicy"},
		{&pubsubpb.Subscription{PushConfig: &pubsubpb.PushConfig{PushEndpoint: "https://127.0.0.1:1"}}, dropRejected, "subscription's PushConfig"},
		{&pubsubpb.Subscription{BigqueryConfig: &pubsubpb.BigQueryConfig{Table: "t"}}, dropRejected, "subscription's BigqueryConfig"},
		{&pubsubpb.Subscription{BigtableConfig: &pubsubpb.BigtableConfig{Table: "t"}}, dropRejected, "subscription's BigtableConfig"},
		{&pubsubpb.Subscription{CloudStorageConfig: &pubsubpb.CloudStorageConfig{Bucket: "b"}}, dropRejected, "subscription's CloudStorageConfig"},
	} {
		s := newServer(t)
		s.newTopic("unread")
		q := s.newQueue("orders", c.config)
		q.sendKeys("", "a")
		var malformed *countersign.MalformedError
		require.ErrorAs(t, pulltest.ReceiveError(t, q.source(c.options)), &malformed, i)
		assert.Equal(t, c.field, malformed.Field, i)
		assert.Zero(t, s.layer.count("Pull"), i)
	}
}

func TestNamesOfSubscriptions(t *testing.T) {
	t.Parallel()
	q := newServer(t).newQueue("orders", nil)
	q.sendKeys("", "a")
	assert.Equal(t, "a", pulltest.Receive(t, pubsub.Source(q.client, q.config.Name, dropRejected)).Message().Key)
	for name, kind := range map[string]error{"": countersign.ErrMalformed, q.config.Topic: countersign.ErrMalformed, "missing": countersign.ErrClosed} {
		assert.ErrorIs(t, pulltest.ReceiveError(t, pubsub.Source(q.client, name, dropRejected)), kind, name)
	}
	assert.Nil(t, pubsub.Source(nil, "orders", dropRejected))
}

// The suite skips its cases about the limit for a source that can't read it, so it would not notice this.
func TestSourceReadsTheLimitOfItsPolicy(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	q := s.newQueue("orders", policyTo(s.newQueue("dead", nil).id, 5))
	q.sendKeys("", "a")
	source := q.source(pubsub.SourceOptions{})
	pulltest.Receive(t, source)
	assert.Equal(t, 5, source.(ack.LimitedSource).DeliveryLimit())
}

func TestSourceWorksWithTheRoleOfASubscriber(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	dead := s.newQueue("dead", nil)
	q := s.newQueue("orders", policyTo(dead.id, 5))
	q.sendKeys("", "a")
	s.layer.inject(denyReading)
	source := q.source(pubsub.SourceOptions{})
	d := pulltest.Receive(t, source)
	assert.Equal(t, ack.UnknownLimit, source.(ack.LimitedSource).DeliveryLimit())
	assert.LessOrEqual(t, time.Until(d.Message().Deadline), 10*time.Second)
	assert.Equal(t, ack.KeptByStore, d.Message().Keeper, "the source sees no policy")
}

func TestOutageIsReportedAndEndsNothing(t *testing.T) {
	for _, outage := range []answerFunc{
		refuse[*pubsubpb.GetSubscriptionRequest](status.Error(codes.Unavailable, "away")),
		refuse[*pubsubpb.PullRequest](status.Error(codes.Unavailable, "away")),
		refuse[*pubsubpb.PullRequest](status.Error(codes.Canceled, "away")),
	} {
		q := newServer(t).newQueue("orders", nil)
		q.sendKeys("", "a")
		source := q.source(dropRejected)
		q.layer.inject(outage)
		err := pulltest.ReceiveError(t, source)
		assert.ErrorContains(t, err, "away")
		assert.NotErrorIs(t, err, countersign.ErrClosed)
		q.layer.inject(nil)
		pulltest.Receive(t, source)
	}
}

func TestDetachedSubscriptionEndsItsConsumer(t *testing.T) {
	onModel(t, &pubsubpb.Subscription{}, func(s *model) {
		s.sendKeys("", "a")
		source := s.source(pubsub.SourceOptions{})
		pulltest.Receive(s, source)
		s.config.Detached = true
		s.layer.inject(func(ctx context.Context, request any) (proto.Message, error) {
			if _, isPull := request.(*pubsubpb.PullRequest); isPull {
				return nil, status.Error(codes.FailedPrecondition, "detached")
			}
			return s.answer(ctx, request)
		})
		assert.NotErrorIs(s, pulltest.ReceiveError(s, source), countersign.ErrClosed)
		assert.ErrorIs(s, pulltest.ReceiveError(s, source), countersign.ErrClosed)
	})
}

func TestRunningSourceStopsConfirmingWithoutExactlyOnce(t *testing.T) {
	onModel(t, &pubsubpb.Subscription{EnableExactlyOnceDelivery: true}, func(s *model) {
		s.sendKeys("", "a", "b")
		source := s.source(pubsub.SourceOptions{ExactlyOnce: true})
		isConfirmed := func() bool {
			confirmed, err := pulltest.Receive(s, source).Ack(s.Context())
			require.NoError(s, err)
			return confirmed
		}
		assert.True(s, isConfirmed())
		s.config.EnableExactlyOnceDelivery = false
		time.Sleep(time.Minute)
		err := pulltest.ReceiveError(s, source)
		assert.ErrorContains(s, err, "EnableExactlyOnceDelivery")
		assert.NotErrorIs(s, err, countersign.ErrRefused)
		assert.False(s, isConfirmed())
	})
}

package kafka_test

import (
	"context"
	"crypto/rand"
	"errors"
	"strconv"
	"sync"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/brokers/kafka"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func publication(owner, payload string) relay.Publication {
	return relay.Publication{ID: rand.Text(), Owner: owner, Effect: durable.Effect{ID: "effect", Kind: "kind", Payload: durable.Payload{Bytes: []byte(payload)}}}
}

// publish retries as a relay does.
func publish(t *testing.T, p relay.Publisher, owner, payload string) {
	t.Helper()
	pub := publication(owner, payload)
	await(t, "the publication", func() bool {
		err := p.Publish(t.Context(), pub)
		assert.False(t, runner.IsNever(err), "parked: %v", err)
		return err == nil || runner.IsNever(err)
	})
}

func noise(size int) string {
	random := make([]byte, size)
	_, _ = rand.Read(random)
	return string(random)
}

func TestEmptyPayloadIsNoTombstone(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		o := c.topic(t, 1)
		pub := publication("owner", "")
		pub.Effect.Kind = o.name
		pub.Effect.Payload.Bytes = nil
		require.NoError(t, kafka.New(c.client(t), kafka.Options{}).Publish(t.Context(), pub))
		r := o.read(o.name, 1)[0]
		assert.Equal(t, []byte{}, r.Value)
		assert.Equal(t, "owner", string(r.Key))
		assert.Contains(t, r.Headers, kgo.RecordHeader{Key: kafka.HeaderID, Value: []byte(pub.ID)})
	})
}

func TestSentMessagesOfAKeyShareAPartition(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		const keys, rounds = 8, 5
		o := c.topic(t, 6)
		db := memory.New()
		want := map[string][]string{"": {"no key"}}
		require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: o.name, Payload: []byte("no key")}))
		for i := range keys * rounds {
			key := strconv.Itoa(i % keys)
			payload := noise(10)
			want[key] = append(want[key], payload)
			require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: o.name, Key: key, Payload: []byte(payload)}))
		}
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		publisher := kafka.New(c.client(t), kafka.Options{})
		running.Go(func() { assert.ErrorIs(t, relay.New(db, publisher, relay.Options{}).Run(ctx), context.Canceled) })

		got := map[string][]string{}
		partitionOf := map[string]int32{}
		for _, r := range o.read(o.name, keys*rounds+1) {
			key := string(r.Key)
			if len(got[key]) == 0 {
				partitionOf[key] = r.Partition
			}
			assert.Equal(t, partitionOf[key], r.Partition)
			assert.Equal(t, key == "", r.Key == nil)
			got[key] = append(got[key], string(r.Value))
		}
		assert.Equal(t, want, got)
	})
}

func TestOnlyTheRecordThatIsTooLargeIsParked(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		const count = 20
		o := c.topic(t, 1, "max.message.bytes", "2000")
		// The first records of a client wait for metadata, and so share a batch.
		client := c.client(t)
		publisher := kafka.New(client, toTopic(o.name))
		var publishing sync.WaitGroup
		for i := range count {
			publishing.Go(func() { publish(t, publisher, strconv.Itoa(i), noise(500)) })
		}
		for size, limit := range map[int]int64{3000: 2000, 2 << 20: 1000012} {
			err := publisher.Publish(t.Context(), publication("large", noise(size)))
			assert.True(t, runner.IsNever(err), err)
			if tooLarge, ok := errors.AsType[*countersign.LimitError](err); assert.True(t, ok) {
				assert.Equal(t, limit, tooLarge.Limit)
			}
		}
		publishing.Wait()
		assert.Equal(t, count, must(o.backlog(t.Context())))
	})
}

func TestLargeBatchParksNothingIfTheLimitIsSecret(t *testing.T) {
	t.Parallel()
	c := fakeCluster(t)
	o := c.topic(t, 1, "max.message.bytes", "2000")
	c.fake.ControlKey(kmsg.DescribeConfigs.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		c.fake.KeepControl()
		response := r.ResponseKind().(*kmsg.DescribeConfigsResponse)
		response.Resources = []kmsg.DescribeConfigsResponseResource{{
			ErrorCode: kerr.TopicAuthorizationFailed.Code, ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: o.name,
		}}
		return response, nil, true
	})
	publisher := kafka.New(c.client(t), toTopic(o.name))
	var publishing sync.WaitGroup
	for i := range 20 {
		publishing.Go(func() { publish(t, publisher, strconv.Itoa(i), noise(500)) })
	}
	assert.True(t, runner.IsNever(publisher.Publish(t.Context(), publication("large", noise(3000)))))
	publishing.Wait()

	_, err := tryReceive(t, o.source(), patience)
	assert.NoError(t, err, "a setting that a source may not read is no error")
}

func TestPublishersFindATopicThatIsCreatedAgain(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		const count = 16
		o := c.topic(t, 1)
		client := c.client(t)
		publish(t, kafka.New(client, toTopic(o.name)), "owner", "old")
		o.recreate()
		var publishing sync.WaitGroup
		for i := range count {
			publishing.Go(func() { publish(t, kafka.New(client, toTopic(o.name)), strconv.Itoa(i), "new") })
		}
		publishing.Wait()
		keys := map[string]bool{}
		for _, r := range o.read(o.name, must(o.backlog(t.Context()))) {
			keys[string(r.Key)] = true
		}
		assert.Len(t, keys, count)
	})
}

func TestPublishEndsWithItsContext(t *testing.T) {
	t.Parallel()
	c := fakeCluster(t)
	o := c.topic(t, 1)
	ctx, cancel := context.WithCancel(t.Context())
	c.fake.ControlKey(kmsg.Produce.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
		c.fake.KeepControl()
		cancel()
		return nil, nil, true // no answer
	})
	assert.ErrorIs(t, kafka.New(c.client(t), toTopic(o.name)).Publish(ctx, publication("owner", "a")), context.Canceled)
}

func TestPublisherRefusesUnsafeSettings(t *testing.T) {
	t.Parallel()
	c := fakeCluster(t)
	o := c.topic(t, 1)
	for setting, client := range map[string]*kgo.Client{
		"kgo.RequiredAcks":              c.client(t, kgo.RequiredAcks(kgo.NoAck()), kgo.DisableIdempotentWrite()),
		"kgo.TransactionalID":           c.client(t, kgo.TransactionalID("id")),
		"kgo.ManualFlushing":            c.client(t, kgo.ManualFlushing()),
		"kgo.DefaultProduceTopicAlways": c.client(t, kgo.DefaultProduceTopic("other"), kgo.DefaultProduceTopicAlways()),
		"kgo.RecordPartitioner":         c.client(t, kgo.RecordPartitioner(kgo.RoundRobinPartitioner())),
		"client is nil":                 nil,
	} {
		err := kafka.New(client, toTopic(o.name)).Publish(t.Context(), publication("owner", "a"))
		assert.ErrorIs(t, err, countersign.ErrMalformed)
		assert.ErrorContains(t, err, setting)
		assert.False(t, runner.IsNever(err), "the next deployment can correct %s", setting)
	}
	assert.Zero(t, must(o.backlog(t.Context())))
	assert.True(t, runner.IsNever(kafka.New(c.client(t), toTopic("no spaces")).Publish(t.Context(), publication("owner", "a"))))
}

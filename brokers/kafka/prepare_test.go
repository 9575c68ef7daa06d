package kafka_test

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/brokers/kafka"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// preparing returns a publisher whose Prepare sets the topic, and then calls edit.
func preparing(client *kgo.Client, topic string, edit func(r *kgo.Record) error) *kafka.Publisher {
	return kafka.New(client, kafka.Options{Prepare: func(_ context.Context, _ relay.Publication, r *kgo.Record) error {
		r.Topic = topic
		return edit(r)
	}})
}

func TestPrepareMakesATombstoneAndKeepsTheID(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		o := c.topic(t, 1)
		shared := make([]kgo.RecordHeader, 20) // its spare capacity must stay untouched too
		shared[0] = kgo.RecordHeader{Key: "countersign-id", Value: []byte("copied")}
		shared[1] = kgo.RecordHeader{Key: "via", Value: []byte("a")}
		shared[2] = kgo.RecordHeader{Key: "via", Value: []byte("b")}
		before := slices.Clone(shared)
		pub := publication("owner", "payload")
		pub.Effect.Kind = "no name of a topic"
		require.NoError(t, preparing(c.client(t), o.name, func(r *kgo.Record) error {
			r.Value = nil
			r.Headers = shared[:3]
			return nil
		}).Publish(t.Context(), pub))

		r := o.read(o.name, 1)[0]
		assert.Nil(t, r.Value)
		assert.Equal(t, "owner", string(r.Key))
		assert.Equal(t, before[1:3], r.Headers[:2])
		assert.NotContains(t, r.Headers, before[0])
		assert.Contains(t, r.Headers, kgo.RecordHeader{Key: kafka.HeaderID, Value: []byte(pub.ID)})
		assert.Equal(t, before, shared)
	})
}

func TestChecksSeeThePreparedRecord(t *testing.T) {
	t.Parallel()
	c := fakeCluster(t)
	o := c.topic(t, 1)
	client := c.client(t, kgo.ProducerBatchMaxBytes(10_000))
	publishWith := func(edit func(r *kgo.Record) error) error {
		return preparing(client, o.name, edit).Publish(t.Context(), publication("owner", "small"))
	}
	for _, failure := range []error{errors.New("later"), relay.Never(errors.New("never"))} {
		assert.Same(t, failure, publishWith(func(*kgo.Record) error { return failure }))
	}
	for name, edit := range map[string]func(r *kgo.Record){
		"topic":        func(r *kgo.Record) { r.Topic = "not a name" },
		"large header": func(r *kgo.Record) { r.Headers = []kgo.RecordHeader{{Key: "a", Value: []byte(noise(10_000))}} },
		"many headers": func(r *kgo.Record) { r.Headers = slices.Repeat([]kgo.RecordHeader{{Key: "a"}}, 4_000) },
	} {
		err := publishWith(func(r *kgo.Record) error {
			edit(r)
			return nil
		})
		assert.True(t, runner.IsNever(err), "%s: %v", name, err)
		assert.ErrorIs(t, err, countersign.ErrRefused, name)
	}
}

func TestRefusedTimeParksOnlyIfPrepareHasSetIt(t *testing.T) {
	t.Parallel()
	c := fakeCluster(t)
	o := c.topic(t, 1)
	c.fake.ControlKey(kmsg.Produce.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		c.fake.KeepControl()
		topic := r.(*kmsg.ProduceRequest).Topics[0]
		refusal := []kmsg.ProduceResponseTopicPartition{{ErrorCode: kerr.InvalidTimestamp.Code}}
		response := r.ResponseKind().(*kmsg.ProduceResponse)
		response.Topics = []kmsg.ProduceResponseTopic{{Topic: topic.Topic, TopicID: topic.TopicID, Partitions: refusal}}
		return response, nil, true
	})
	client := c.client(t)
	for _, prepared := range []time.Time{{}, time.Unix(1, 0)} {
		err := preparing(client, o.name, func(r *kgo.Record) error {
			r.Timestamp = prepared
			return nil
		}).Publish(t.Context(), publication("owner", "a"))
		require.ErrorIs(t, err, kerr.InvalidTimestamp)
		assert.Equal(t, !prepared.IsZero(), runner.IsNever(err), prepared)
	}
}

// The fake doesn't validate records. The real broker refuses a whole batch, and the linger puts these records into one.
func TestInvalidPreparedRecordParksNoOther(t *testing.T) {
	t.Parallel()
	c := realCluster(t)
	o := c.topic(t, 1, "cleanup.policy", "compact", "message.timestamp.before.max.ms", "3600000")
	client := c.client(t, kgo.ProducerLinger(100*time.Millisecond))
	publisher := preparing(client, o.name, func(r *kgo.Record) error {
		switch string(r.Value) {
		case "no key":
			r.Key = nil
		case "old":
			r.Timestamp = time.Now().Add(-24 * time.Hour)
		}
		return nil
	})
	publish(t, publisher, "first", "valid")
	var publishing sync.WaitGroup
	for i, payload := range []string{"valid", "no key", "valid", "old", "valid"} {
		publishing.Go(func() {
			err := publisher.Publish(t.Context(), publication(strconv.Itoa(i), payload))
			if payload == "valid" {
				assert.NoError(t, err)
			} else {
				assert.True(t, runner.IsNever(err), "%s: %v", payload, err)
			}
		})
	}
	publishing.Wait()

	keyless := publication(relay.OwnerOfKey(""), "without Prepare")
	keyless.Effect.Kind = o.name
	err := kafka.New(client, kafka.Options{}).Publish(t.Context(), keyless)
	require.Error(t, err)
	assert.False(t, runner.IsNever(err), err)
}

package kafka_test

import (
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/countersign/countersign/brokers/kafka"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// values returns all that the topic has.
func (o *topic) values() (values []string) {
	o.tb.Helper()
	for _, r := range o.read(o.name, must(o.backlog(o.tb.Context()))) {
		values = append(values, string(r.Value))
	}
	return values
}

// With two partitions, these keys belong to the first and to the second one.
const firstKey, secondKey = "a", "d"

// The user's record reaches the new topic with the first sequence number, which the purge uses again.
func TestConfirmedRecordIsStoredInATopicThatIsCreatedAgain(t *testing.T) {
	for _, senders := range []int{1, 8} {
		t.Run(strconv.Itoa(senders), func(t *testing.T) {
			onBoth(t, func(t *testing.T, c *cluster) {
				o := c.topic(t, 2)
				var log logBuffer
				client := c.client(t, kgo.MaxVersions(kversion.V3_9_0()), kgo.WithLogger(kgo.BasicLogger(&log, kgo.LogLevelWarn, nil)))
				publisher := kafka.New(client, toTopic(o.name))
				publish(t, publisher, firstKey, "old")
				o.recreate()
				own := &kgo.Record{Topic: o.name, Key: []byte(secondKey), Value: []byte("own")}
				_ = client.ProduceSync(t.Context(), own) // it fails if the client has noticed already
				await(t, "the client to notice", func() bool {
					client.ForceMetadataRefresh()
					return strings.Contains(log.String(), "deleted and recreated")
				})
				var want []string
				var publishing sync.WaitGroup
				for i := range senders {
					want = append(want, strconv.Itoa(i))
					publishing.Go(func() { publish(t, publisher, secondKey, strconv.Itoa(i)) })
				}
				publishing.Wait()
				assert.Subset(t, o.values(), want)
			})
		})
	}
}

func TestConfirmedRecordIsStoredAfterTheUsersPurge(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		o := c.topic(t, 1)
		client := c.client(t)
		publisher := kafka.New(client, toTopic(o.name))
		want := []string{"0", "1", "2", "3", "4", "5"}
		for i, payload := range want {
			if i == 4 {
				client.PurgeTopicsFromProducing(o.name)
			}
			publish(t, publisher, "key", payload)
		}
		assert.Equal(t, want, o.values())
	})
}

func TestServiceThatConfirmsWithoutOffsetsKeepsWorking(t *testing.T) {
	t.Parallel()
	c := fakeCluster(t)
	o := c.topic(t, 1)
	var requests atomic.Int64
	c.fake.ControlKey(kmsg.Produce.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		c.fake.KeepControl()
		requests.Add(1)
		request := r.(*kmsg.ProduceRequest)
		response := request.ResponseKind().(*kmsg.ProduceResponse)
		response.Topics = []kmsg.ProduceResponseTopic{{
			Topic: o.name, TopicID: request.Topics[0].TopicID, Partitions: []kmsg.ProduceResponseTopicPartition{{BaseOffset: -1}},
		}}
		return response, nil, true
	})
	publisher := kafka.New(c.client(t), toTopic(o.name))
	require.NoError(t, publisher.Publish(t.Context(), publication("key", "a")))
	before := requests.Load()
	require.NoError(t, publisher.Publish(t.Context(), publication("key", "b")))
	assert.Equal(t, before+1, requests.Load())
}

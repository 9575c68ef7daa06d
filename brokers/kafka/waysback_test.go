package kafka_test

import (
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/kafka"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kgo"
)

func TestWaysBack(t *testing.T) {
	t.Parallel()
	for name, newCluster := range map[string]func(testing.TB) *cluster{"kfake": fakeCluster, "kafka": realCluster} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			c.options = quick
			brokerrun.RunWaysBack(t, brokerrun.WaysBack[sharedTopic]{
				New:       func(t *testing.T, _ brokerrun.Letter) sharedTopic { return sharedTopic{c.topic(t, 1)} },
				HasTopics: true, HasOwnKeys: true,
			})
		})
	}
}

// A sharedTopic is a [brokerrun.Topic] with a group for each consumer.
type sharedTopic struct{ *topic }

var keyFunctions = map[brokerrun.KeyRule]func(*kgo.Record) string{
	brokerrun.KindAndID:  func(r *kgo.Record) string { return r.Topic + "/" + headerText(r, kafka.HeaderID) },
	brokerrun.PayloadKey: func(r *kgo.Record) string { return string(r.Value) },
}

func headerText(r *kgo.Record, name string) string {
	for _, h := range r.Headers {
		if h.Key == name {
			return string(h.Value)
		}
	}
	return ""
}

func (o sharedTopic) Publish(id string, payload []byte) {
	r := record("customer-1", string(payload))
	r.Headers = []kgo.RecordHeader{{Key: kafka.HeaderID, Value: []byte(id)}}
	o.produce(r)
}

func (o sharedTopic) Source(consumer string, key brokerrun.KeyRule) ack.Source {
	options := kafka.SourceOptions{Key: keyFunctions[key], Logger: o.sourceOptions().Logger}
	return kafka.Source(o.cluster.client(o.tb, consumerOptions(o.name+"."+consumer, o.name)...), options)
}

func TestLetterOfAnOlderReleaseKeepsItsKey(t *testing.T) {
	t.Parallel()
	o := sharedTopic{fakeCluster(t).topic(t, 1)}
	letterKey := o.name + "/event-1"
	o.produce(&kgo.Record{Headers: []kgo.RecordHeader{
		{Key: "Countersign-Id", Value: []byte(letterKey)}, {Key: "Countersign-Sender-Id", Value: []byte("event-1")},
		{Key: "Countersign-Origin", Value: []byte(o.name + "/0/7")}, {Key: "Countersign-Reason", Value: []byte("failed")},
	}})
	for key, want := range map[brokerrun.KeyRule]string{brokerrun.KindAndID: letterKey, brokerrun.DefaultKey: "event-1"} {
		m := pulltest.HandleNext(t, o.Source(string(key), key))
		assert.Equal(t, want, m.Key)
		assert.True(t, m.WasDeadLetter)
		assert.Equal(t, key == brokerrun.KindAndID, m.KeyIsCustom)
	}
}

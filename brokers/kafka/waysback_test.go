package kafka_test

import (
	"slices"
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/kafka"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/ops"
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
				New:       func(t *testing.T, letter brokerrun.Letter) sharedTopic { return sharedTopic{c.topic(t, 1), letter} },
				HasTopics: true,
				Ways: []brokerrun.Way[sharedTopic]{
					{Name: "as it is", Letter: brokerrun.OurLetter, Send: sharedTopic.sendAsItIs},
					{Name: "with the sender's id", Letter: brokerrun.OurLetter, Send: sharedTopic.sendWithSendersID},
				},
				Exceptions: []brokerrun.Exception{{
					Way: "as it is", Keys: []brokerrun.KeyRule{brokerrun.PayloadKey}, Neighbour: brokerrun.KindAndID,
					Reason:  "its Key reads the first consumer's key as the id, which looks like an operator's new key",
					Warning: brokerrun.WarnsOfNeighbours,
				}},
			})
		})
	}
}

// A sharedTopic is a [brokerrun.Topic] with a group for each consumer.
type sharedTopic struct {
	*topic
	letter brokerrun.Letter
}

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

// withHeader returns a new record that has one header replaced.
func withHeader(r *kgo.Record, name, value string) *kgo.Record {
	others := slices.DeleteFunc(slices.Clone(r.Headers), func(h kgo.RecordHeader) bool { return h.Key == name })
	return &kgo.Record{Key: r.Key, Value: r.Value, Headers: append(others, kgo.RecordHeader{Key: name, Value: []byte(value)})}
}

func (o sharedTopic) Publish(id string, payload []byte) {
	o.produce(withHeader(record("customer-1", string(payload)), kafka.HeaderID, id))
}

func (o sharedTopic) Source(consumer string, key brokerrun.KeyRule) ack.Source {
	options := o.sourceOptions()
	options.Key = keyFunctions[key]
	if consumer != brokerrun.FirstConsumer || o.letter == brokerrun.StoredLetter {
		options.DeadLetter = ""
	}
	return kafka.Source(o.cluster.client(o.tb, consumerOptions(o.name+"."+consumer, o.name)...), options)
}

func (o sharedTopic) LetterSource() ack.Source {
	return kafka.Source(o.cluster.client(o.tb, consumerOptions(o.dead, o.dead)...), kafka.SourceOptions{})
}

func (o sharedTopic) PublishStored(letter ops.DeadLetter) {
	r := &kgo.Record{Key: letter.OrderKey, Value: letter.Body}
	for _, h := range letter.Headers {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: h.Name, Value: h.Value})
	}
	o.produce(r)
}

func (o sharedTopic) sendAsItIs() {
	letter := o.read(o.dead, 1)[0]
	o.produce(&kgo.Record{Key: letter.Key, Value: letter.Value, Headers: letter.Headers})
}

func (o sharedTopic) sendWithSendersID() {
	letter := o.read(o.dead, 1)[0]
	id := headerText(letter, kafka.HeaderSenderID)
	if id == "" {
		id = headerText(letter, kafka.HeaderID)
	}
	o.produce(withHeader(letter, kafka.HeaderID, id))
}

func TestReturnedLetterCanBeRejectedAgain(t *testing.T) {
	t.Parallel()
	o := sharedTopic{fakeCluster(t).topic(t, 1), brokerrun.OurLetter}
	letters := 0
	brokerrun.CheckSecondLetter(t, o, func() {
		letters++
		letter := o.read(o.dead, letters)[letters-1]
		o.produce(&kgo.Record{Key: letter.Key, Value: letter.Value, Headers: letter.Headers})
	})
}

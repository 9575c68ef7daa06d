package kafka_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

func aged(value string, age time.Duration) *kgo.Record {
	return &kgo.Record{Value: []byte(value), Timestamp: time.Now().Add(-age)}
}

func TestRecordsWithOldTimesAreReadAfterALogHasShrunk(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		start kgo.Offset
		want  []string
	}{
		"from the start": {kgo.NewOffset().AtStart(), []string{"ancient", "late", "fresh"}},
		"from a time":    {kgo.NewOffset().AfterMilli(time.Now().Add(-2 * time.Hour).UnixMilli()), []string{"late", "fresh"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := fakeCluster(t).topic(t, 1)
			o.produce(aged("a", 0), aged("a", 0), aged("a", 0), aged("a", 0))
			// Without ids of topics, a new topic is a log that has shrunk.
			var wires network
			s := o.source(kgo.MaxVersions(kversion.V2_7_0()), kgo.ConsumeStartOffset(test.start), kgo.Dialer(wires.dial))
			for range 4 {
				acknowledge(t, receive(t, s, "a"))
			}
			o.awaitCommitted(4)
			wires.setDown(true)
			o.recreate()
			o.produce(aged("ancient", 3*time.Hour)) // a batch of its own
			o.produce(aged("late", time.Hour), aged("fresh", 0))
			wires.setDown(false)
			seen := map[string]bool{}
			for len(seen) < len(test.want) {
				d := must(tryReceive(t, s, patience))
				require.Contains(t, test.want, string(d.Message().Payload))
				seen[string(d.Message().Payload)] = true
				acknowledge(t, d)
			}
			o.awaitCommitted(3)
		})
	}
}

func TestLossThatTheBrokerLocatesIsNotReadFromTheStart(t *testing.T) {
	t.Parallel()
	c := fakeCluster(t)
	o := c.topic(t, 1)
	o.produce(record("", "a"), record("", "b"), record("", "c"))
	s := o.source()
	for _, payload := range []string{"a", "b", "c"} {
		acknowledge(t, receive(t, s, payload))
	}
	c.fake.ControlKey(kmsg.OffsetForLeaderEpoch.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		c.fake.KeepControl()
		response := r.ResponseKind().(*kmsg.OffsetForLeaderEpochResponse)
		response.Topics = []kmsg.OffsetForLeaderEpochResponseTopic{{
			Topic: o.name, Partitions: []kmsg.OffsetForLeaderEpochResponseTopicPartition{{EndOffset: 2}},
		}}
		return response, nil, true
	})
	assert.NoError(t, c.fake.MoveTopicPartition(o.name, 0, (c.fake.LeaderFor(o.name, 0)+1)%3))
	receive(t, s, "c")
}

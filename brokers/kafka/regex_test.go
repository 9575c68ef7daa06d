package kafka_test

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/brokers/kafka"
	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kgo"
)

func (o *topic) regexMember(options ...kgo.Opt) *kgo.Client {
	return o.member(append(options, kgo.ConsumeRegex(), kgo.ConsumeTopics("^"+o.name+"$"))...)
}

func TestStoppedRegexConsumerGivesBackWhatItFindsAgain(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		o := c.topic(t, 2)
		o.produce(record("", "early"))
		client := o.regexMember()
		stopped := kafka.Source(client, o.sourceOptions())
		acknowledge(t, receive(t, stopped, "early"))
		flush(t, stopped)
		await(t, "the client to subscribe again", func() bool {
			client.ForceMetadataRefresh()
			return len(client.GetConsumeTopics()) > 0
		})

		o.produce(&kgo.Record{Partition: 0}, &kgo.Record{Partition: 1})
		running := o.source(kgo.HeartbeatInterval(quietTime))
		acknowledge(t, receive(t, running, ""))
		acknowledge(t, receive(t, running, ""))
		flush(t, running)

		o.produce(record("", "late"))
		receive(t, stopped, "late")
	})
}

func TestStoppedConsumerLeavesIfTheBrokerResolvesItsRegex(t *testing.T) {
	t.Parallel()
	o := fakeCluster(t).topic(t, 2)
	o.produce(record("", "early"))
	stopped := kafka.Source(o.regexMember(kgo.ServerSideBalancer()), o.sourceOptions())
	acknowledge(t, receive(t, stopped, "early"))
	flush(t, stopped)

	o.produce(&kgo.Record{Partition: 0}, &kgo.Record{Partition: 1})
	running := o.source(kgo.ServerSideBalancer())
	receive(t, running, "")
	receive(t, running, "")
	_, err := tryReceive(t, stopped, patience)
	assert.ErrorIs(t, err, countersign.ErrClosed)
	assert.ErrorContains(t, err, "make a new client")
}

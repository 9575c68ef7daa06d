package kafka_test

import (
	"context"
	"log"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/brokers/kafka"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

func awaitFetch(tb testing.TB, client *kgo.Client) {
	tb.Helper()
	await(tb, "fetched records", func() bool { return client.BufferedFetchRecords() > 0 })
}

// A process in the role web makes its source, and never receives.
func TestSourceWithoutConsumerGivesUpItsPartitions(t *testing.T) {
	for name, member := range map[string]func(o *topic, options ...kgo.Opt) *kgo.Client{"names": (*topic).member, "regex": (*topic).regexMember} {
		t.Run(name, func(t *testing.T) {
			onBoth(t, func(t *testing.T, c *cluster) {
				o := c.topic(t, 2)
				o.produce(record("", "early"))
				earlierClient := o.member() // the offset that it commits is no sign of a poll in another client
				earlier := kafka.Source(earlierClient, o.sourceOptions())
				acknowledge(t, receive(t, earlier, "early"))
				flush(t, earlier)
				earlierClient.Close()

				o.produce(&kgo.Record{Partition: 0}, &kgo.Record{Partition: 1})
				client := member(o)
				awaitFetch(t, client) // it leads the group, and has all partitions
				web := kafka.Source(client, o.sourceOptions())
				publisher := kafka.New(client, kafka.Options{Topic: func(relay.Publication) string { return o.name }})

				worker := kafka.Source(member(o), o.sourceOptions())
				acknowledge(t, receive(t, worker, ""))
				acknowledge(t, receive(t, worker, ""))
				flush(t, worker)

				var late relay.Publication
				late.Effect.Payload.Bytes = []byte("late")
				require.NoError(t, publisher.Publish(t.Context(), late))
				receive(t, web, "late") // a consumer that starts late gets the partitions back
			})
		})
	}
}

func TestUnreadClientIsReleasedWithTheBrokersBalancer(t *testing.T) {
	t.Parallel()
	o := fakeCluster(t).topic(t, 2)
	o.produce(&kgo.Record{Partition: 0}, &kgo.Record{Partition: 1})
	client := o.member(kgo.ServerSideBalancer())
	awaitFetch(t, client)
	kafka.Source(client, o.sourceOptions())
	worker := o.source(kgo.ServerSideBalancer())
	receive(t, worker, "")
	receive(t, worker, "")
}

func TestTopicsThatAreAddedBeforeTheFirstReceiveAreReleasedAndRead(t *testing.T) {
	t.Parallel()
	c := fakeCluster(t)
	first := c.topic(t, 1)
	second := c.topic(t, 1)
	client := first.member()
	s := kafka.Source(client, first.sourceOptions())
	assert.Equal(t, []string{first.name}, client.GetConsumeTopics(), "Source itself changes nothing")
	isReleased := func() bool { return len(client.GetConsumeTopics()) == 0 }

	first.produce(record("", "a"))
	await(t, "the first release", isReleased)
	second.produce(record("", "a"))
	client.AddConsumeTopics(second.name)
	await(t, "the second release", isReleased)
	receive(t, s, "a")
	receive(t, s, "a")
}

func TestClientThatIsPolledByItsOwnerIsLeftAlone(t *testing.T) {
	t.Parallel()
	c := fakeCluster(t)
	o := c.topic(t, 1)
	o.produce(record("", "a"), record("", "b"))
	client := o.member()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	require.Equal(t, 1, client.PollRecords(ctx, 1).NumRecords())
	kafka.Source(client, o.sourceOptions())

	later := c.topic(t, 1) // its client is the clock
	later.produce(record("", "a"))
	unread := later.member()
	kafka.Source(unread, later.sourceOptions())
	await(t, "the release of an unread client", func() bool { return len(unread.GetConsumeTopics()) == 0 })
	assert.Empty(t, o.log.String())
	assert.Equal(t, 1, client.PollRecords(ctx, 1).NumRecords())
}

func TestUnreadClientThatCannotBeReleasedIsReported(t *testing.T) {
	const warning = "nobody reads their records"
	c := fakeCluster(t)
	soon := kgo.RebalanceTimeout(time.Second)

	t.Run("the broker resolves its regex", func(t *testing.T) {
		o := c.topic(t, 1)
		o.produce(record("", "a"))
		s := kafka.Source(o.regexMember(kgo.ServerSideBalancer(), soon), o.sourceOptions())
		await(t, "the warning", func() bool { return strings.Contains(o.log.String(), warning) })
		receive(t, s, "a")
	})
	t.Run("it has only a publisher", func(t *testing.T) {
		o := c.topic(t, 1)
		defer log.SetOutput(log.Writer())
		log.SetOutput(&o.log)
		o.produce(record("", "a"))
		client := o.member(soon)
		kafka.New(client, kafka.Options{})
		await(t, "the warning", func() bool { return strings.Contains(o.log.String(), warning) })
		assert.Equal(t, []string{o.name}, client.GetConsumeTopics())
	})
}

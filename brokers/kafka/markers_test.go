package kafka_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// transact writes one transaction, and returns when its marker is in the log.
func (o *topic) transact(end kgo.TransactionEndTry, values ...string) {
	o.tb.Helper()
	producer := o.cluster.client(o.tb, kgo.TransactionalID(o.name), kgo.DefaultProduceTopic(o.name))
	require.NoError(o.tb, producer.BeginTransaction())
	var last *kgo.Record
	for _, value := range values {
		last = record("", value)
		require.NoError(o.tb, producer.ProduceSync(o.tb.Context(), last).FirstErr())
	}
	require.NoError(o.tb, producer.EndTransaction(o.tb.Context(), end))
	await(o.tb, "the marker", func() bool {
		ends, _ := o.admin.ListCommittedOffsets(o.tb.Context(), o.name)
		stable, _ := ends.Lookup(o.name, 0)
		return stable.Offset == last.Offset+2
	})
}

func (o *topic) deleteBefore(offset int64) {
	o.tb.Helper()
	var offsets kadm.Offsets
	offsets.AddOffset(o.name, 0, offset, -1)
	require.NoError(o.tb, must(o.admin.DeleteRecords(o.tb.Context(), offsets)).Error())
}

func TestExpiredMarkersAreNoLoss(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		o := c.topic(t, 1)
		options := []kgo.Opt{kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()), kgo.ConsumeResetOffset(kgo.NoResetOffset()), kgo.FetchMaxWait(quietTime)}
		o.transact(kgo.TryCommit, "a")
		o.transact(kgo.TryAbort, noise(40<<10), noise(40<<10))
		s := o.source(options...)
		acknowledge(t, receive(t, s, "a"))
		flush(t, s)
		require.EqualValues(t, 5, o.committed(), "a source that stops commits past the markers")

		o.deleteBefore(5)
		o.transact(kgo.TryCommit, "b")
		acknowledge(t, receive(t, s, "b"))
		o.deleteBefore(7)
		o.transact(kgo.TryCommit, "c")
		acknowledge(t, receive(t, s, "c"))
		assert.Empty(t, o.log.String())
	})
}

func TestIdleSourceCommitsPastMarkersButNoRecord(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		o := c.topic(t, 1)
		o.produce(record("", "a"))
		s := o.source(kgo.HeartbeatInterval(quietTime), kgo.FetchMaxWait(quietTime))
		acknowledge(t, receive(t, s, "a"))
		o.transact(kgo.TryAbort, "aborted")
		o.produce(record("", "unread"))
		o.transact(kgo.TryAbort, "aborted")
		o.awaitCommitted(3)
		flush(t, s)
		assert.EqualValues(t, 3, o.committed())
		acknowledge(t, receive(t, s, "unread"))
		o.awaitCommitted(6)
	})
}

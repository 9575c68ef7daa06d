package natsjetstream_test

import (
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
)

func TestFailingKeysFillMaxAckPendingOrTheConsumer(t *testing.T) {
	t.Parallel()
	for maxAckPending, room := range map[int]int{0: 1000, 5000: 1088} {
		q := newTopic(t, newNode(t).js, "orders", jetstream.ConsumerConfig{MaxAckPending: maxAckPending})
		for range room + 100 {
			require.NoError(t, q.publish(t.Context(), "", nil))
		}
		ownKey := natsjetstream.SourceOptions{OrderKey: jetstream.Msg.Reply, DropRejected: true}
		pulltest.CheckRoom(t, natsjetstream.Source(q.consumer, ownKey), ack.Options{}, room)
	}
}

package brokerrun

import (
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/require"
)

// runKeyless lets a Key function find nothing. The next deployment has a better one, and an operator replays the
// letter. The sender's repetition then shows whether the replay has found the key that a delivery gets.
func runKeyless(t *testing.T, topic Topic, kind consumerKind, key KeyRule) {
	c := newTableConsumer(t, kind, true)
	c.isFailing.Store(true)
	stop := c.consume(topic.Source(FirstConsumer, NoKey))
	topic.Publish(sendersID, []byte(orderPayload))
	c.await("the dead letter", func() bool { return c.rejections.Load() > 0 })
	stop()

	c.isFailing.Store(false)
	c.consume(topic.Source(FirstConsumer, key))
	c.replay()
	c.await("the replay", func() bool { return c.effects.Load() > 0 })
	topic.Publish(sendersID, []byte(orderPayload))
	c.awaitAcks(1)
	require.EqualValues(t, 1, c.effects.Load())
}

// runOwnLoop rejects a message in a loop of the user's, where nobody would keep it.
func runOwnLoop(t *testing.T, topic Topic) {
	source := topic.Source(FirstConsumer, DefaultKey)
	defer func() { require.NoError(t, source.(ack.BufferedSource).Flush(t.Context())) }()
	topic.Publish(sendersID, []byte(orderPayload))
	require.ErrorContains(t, pulltest.Receive(t, source).Reject(t.Context(), "on purpose"), "DropRejected")
	require.Equal(t, sendersID, pulltest.Receive(t, source).Message().Key, "the message comes again")
}

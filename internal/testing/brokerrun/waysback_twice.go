package brokerrun

import (
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// CheckSecondLetter checks that a message keeps a key of kind and id if it becomes a dead letter several times. The
// topic must be for [OurLetter], and sendBack returns its latest letter without restoring the sender's id.
func CheckSecondLetter(tb testing.TB, topic Topic, sendBack func()) {
	source := topic.Source(FirstConsumer, KindAndID)
	defer func() { assert.NoError(tb, source.(ack.BufferedSource).Flush(tb.Context())) }()
	topic.Publish(sendersID, []byte(orderPayload))
	d := pulltest.Receive(tb, source)
	want := d.Message().Key
	for range 2 {
		require.NoError(tb, d.Reject(tb.Context(), "on purpose"))
		sendBack()
		d = pulltest.Receive(tb, source)
		require.Equal(tb, want, d.Message().Key)
	}
}

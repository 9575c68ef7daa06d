package pubsub_test

import (
	"testing"

	"cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHandlerGetsTheOrderingKeyOfAForeignMessage(t *testing.T) {
	t.Parallel()
	for _, isOrdered := range []bool{false, true} {
		q := newServer(t).newQueue("orders", &pubsubpb.Subscription{EnableMessageOrdering: isOrdered})
		require.NoError(t, q.send(t.Context(), "order-42", []byte("a"), nil))
		m := pulltest.HandleNext(t, q.source(dropRejected))
		assert.Equal(t, "order-42", m.OrderKey)
		assert.True(t, m.OrderedBySource, "the subscription decides about the order")
	}
}

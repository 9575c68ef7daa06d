package pubsub_test

import (
	"testing"

	"github.com/countersign/countersign/brokers/pubsub"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A gate is deployed anew while the charge of a last delivery is in doubt. The dead letter comes back with a new id.
func TestRedriveOfAMessageInDoubtChargesOnce(t *testing.T) {
	s := newServer(t)
	dead := s.newQueue("dead", nil)
	orders := s.newQueue("orders", policyTo("dead", 1)) // pstest allows fewer than five attempts
	require.NoError(t, orders.send(t.Context(), "", []byte("order 17"), nil))
	shop := pulltest.NewShop(t)
	shop.IsBankSilent.Store(true)
	stop := shop.StartGate(orders.source(pubsub.SourceOptions{}))
	pulltest.Await(t, "the charge", func() bool { return shop.Charges() == 1 })
	stop()
	assert.Equal(t, 1, shop.Log.Count("SourceOptions.Key"))

	letters := dead.published()
	require.Len(t, letters, 1)
	assert.Equal(t, orders.published()[0].ID, letters[0].Attributes[pubsub.HeaderID])
	require.NoError(t, orders.send(t.Context(), "", letters[0].Data, letters[0].Attributes))
	shop.IsBankSilent.Store(false)
	shop.StartGate(orders.source(pubsub.SourceOptions{}))
	orders.awaitEmpty()
	assert.Equal(t, 1, shop.Charges())
}

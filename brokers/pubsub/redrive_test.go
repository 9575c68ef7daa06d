package pubsub_test

import (
	"testing"
	"time"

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

// The policy takes the message as soon as it goes back, although it allows five attempts.
func TestEarlyDeadLetterTakesNoMessageInDoubtFromAGate(t *testing.T) {
	for name, isHidden := range map[string]bool{"known policy": false, "role of a subscriber": true} {
		t.Run(name, func(t *testing.T) {
			onModel(t, policyTo("dead", 5), func(s *model) {
				s.extraAttempts = -4
				if isHidden {
					s.hideSettings()
				}
				s.sendKeys("", "a")
				s.messages[0].Attributes = nil
				shop := pulltest.NewShop(s)
				shop.IsBankSilent.Store(true)
				stop := shop.StartGate(pubsub.Source(s.client, "subscription", pubsub.SourceOptions{}))
				time.Sleep(2 * time.Hour)
				require.Equal(s, 1, s.size(), "the gate still has it")
				stop()
				assert.Zero(s, s.size())
				assert.Empty(s, s.dead)
				assert.Equal(s, 1, shop.DeadLetters(), "the model lets nobody publish, so the store has the letter")
			})
		})
	}
}

func TestGateGivesBackWhatHasHadNoEffect(t *testing.T) {
	onModel(t, policyTo("dead", 5), func(s *model) {
		s.sendKeys("", "a")
		s.messages[0].Attributes = nil
		shop := pulltest.NewShop(s)
		shop.IsBankAway.Store(true)
		stop := shop.StartGate(s.source(pubsub.SourceOptions{}))
		time.Sleep(2 * time.Second)
		stop()
		shop.IsBankAway.Store(false)
		shop.StartGate(s.source(pubsub.SourceOptions{}))
		time.Sleep(time.Minute)
		assert.Equal(s, 1, shop.Charges())
		assert.Zero(s, s.size())
	})
}

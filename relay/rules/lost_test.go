package rules_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/relay/rules"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPublishersErrorIsNoCountOfLostAttempts(t *testing.T) {
	const text = "attempts that have ended without any news: 5, after this error: no broker"
	effect := durable.Effect{ID: "a"}
	lease := rules.OwnerLease{Relay: "r", EffectID: effect.ID, Attempts: 7}
	failed, err := rules.Settle(&lease, relay.SettleEffects{Failed: effect.ID, Error: text}, effect, time.Time{})
	require.NoError(t, err)
	assert.Zero(t, failed.Begin(effect).LostAttempts())
	assert.Contains(t, failed.Reason(), text)

	abandoned := failed.Claim(relay.ClaimEffects{Relay: "r"}, []durable.Effect{effect}, time.Time{})
	assert.Equal(t, 1, abandoned.Begin(effect).LostAttempts())
}

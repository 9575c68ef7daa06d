package rules_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ack/rules"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These tests begin with records that only an older release writes.

const day = 24 * time.Hour

var received = time.Unix(1_800_000_000, 0).UTC()

// olderRecord returns a record whose only attempt had no effect.
func olderRecord(effect ack.EffectShape) ack.Record {
	return ack.Record{
		Key: "s:k", State: ack.Reserved, Fingerprint: ack.Fingerprint{Version: 1}, Attempts: 1, Denied: true, FencingVersion: 1,
		Terms:      ack.Terms{Effect: effect, AttemptLimit: 3, Lease: time.Minute, KeepFor: day},
		ReceivedAt: received, ReservedAt: received, ExpiresAt: received.Add(day),
	}
}

func redelivery(r ack.Record) ack.AdmitDelivery {
	return ack.AdmitDelivery{Key: r.Key, Delivery: "d", Fingerprints: []ack.Fingerprint{r.Fingerprint}, Terms: r.Terms, Owner: "w", Attempt: "w"}
}

func TestHandoffThatWasReservedAgainIsGivenUp(t *testing.T) {
	for _, effect := range []ack.EffectShape{ack.LocalWithOutbox, ack.LocalAtomic} {
		known := olderRecord(ack.LocalWithOutbox)
		known.Handoff = "mail"
		req := redelivery(known)
		req.Terms.Effect = effect
		r, _, err := rules.Admit(&known, req, received)
		require.NoError(t, err)
		assert.Equal(t, ack.TerminalFailure, r.State)
		assert.Equal(t, 1, r.Attempts)
	}
}

func TestAbsentThatRaisedNoLimitGrantsAnAttempt(t *testing.T) {
	known := olderRecord(ack.ExternalWithoutLookup)
	known.Terms.AttemptLimit = 1
	known.Operator = "ann"
	known.OperatorAt = known.ReservedAt
	r, _, err := rules.Admit(&known, redelivery(known), received.Add(time.Hour))
	require.NoError(t, err)
	assert.Equal(t, 2, r.Attempts)
}

func TestStaleExpiryDoesNotPrune(t *testing.T) {
	r := olderRecord(ack.ExternalWithoutLookup)
	r.State = ack.Acknowledged
	for _, raised := range []time.Duration{0, 30 * day} {
		r.Terms.KeepFor = raised
		_, ok := rules.Prune(r, received.Add(29*day))
		assert.False(t, ok, raised)
	}
	through, ok := rules.Prune(r, received.Add(30*day))
	assert.True(t, ok)
	assert.Equal(t, received, through)
}

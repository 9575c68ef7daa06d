package rules_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ack/rules"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAttemptKeepsItsTimeAfterARedelivery(t *testing.T) {
	began := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	req := ack.AdmitDelivery{
		Key: "pay:1", Delivery: "1", Fingerprints: []ack.Fingerprint{ack.FingerprintOf(1)}, Owner: "first", Attempt: "first",
		Terms: ack.Terms{Effect: ack.ExternalWithoutLookup, Lease: time.Minute},
	}
	r, _, err := rules.Admit(nil, req, began)
	require.NoError(t, err)
	req.Owner = "second"
	req.Attempt = "second"
	r, _, err = rules.Admit(&r, req, began.Add(time.Hour))
	require.NoError(t, err)
	assert.Equal(t, began.Add(time.Hour), r.ReservedAt)
	assert.Equal(t, began, r.AttemptedAt)
}

func TestLocalCommitAndAcknowledgmentKeepTheirFacts(t *testing.T) {
	began := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	committed := ack.Step{Event: ack.LocalCommitted, Value: "row"}
	req := ack.AdmitDelivery{
		Key: "pay:1", Delivery: "first", Fingerprints: []ack.Fingerprint{ack.FingerprintOf(1)}, Owner: "gate", Attempt: "a",
		Terms: ack.Terms{Effect: ack.ExternalWithoutLookup, Lease: time.Minute}, Steps: []ack.Step{{Event: ack.Evidenced, Value: "charge"}, committed},
	}
	r, _, err := rules.Admit(nil, req, began)
	require.NoError(t, err)
	steps := []ack.Step{committed, {Event: ack.Acknowledging}, {Event: ack.AcknowledgmentConfirmed, Value: "first"}}
	r, err = rules.Advance(&r, ack.RecordEvidence{Key: r.Key, Owner: "gate", FencingVersion: 1, Steps: steps}, began.Add(time.Second))
	require.NoError(t, err)
	req.Delivery = "second"
	req.Steps = nil
	r, _, err = rules.Admit(&r, req, began.Add(time.Hour))
	require.NoError(t, err)
	assert.Equal(t, began, r.CommittedAt)
	assert.Equal(t, "first", r.AcknowledgedDelivery)
}

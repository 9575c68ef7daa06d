package console_test

import (
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOnlyARefusalWithARemedyIsAProblem(t *testing.T) {
	db := memory.New()
	ann := newClient(t, db, "ann")
	incident.GiveUp(t, db, "pay:declined", incident.Declined)
	_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: "pay:malformed", Delivery: "d", Malformed: "no amount"})
	require.NoError(t, err)
	assert.NotContains(t, ann.get("").text(), "problem needs attention")
	assert.Contains(t, ann.get("").text(), "2 refused or given up")
	assert.Contains(t, ann.get("?page=list").text(), "No record waits for a decision")
	assert.Contains(t, ann.get("?page=list&kind=delivery&state=terminal_failure").text(), "pay:declined")
	assert.Contains(t, ann.get("?page=list&kind=delivery&state=refused").text(), "no amount")

	incident.GiveUp(t, db, "pay:outage", incident.Exhausted)
	assert.Contains(t, ann.get("").text(), "1 problem needs attention")
	assert.Contains(t, ann.get("").text(), "1 message was refused or given up")
	assert.Contains(t, ann.get("?page=list").text(), "pay:outage")
	_, err = ops.Do(t.Context(), db, ops.Decision{Action: ops.Retry, Subject: "delivery/pay:outage", Operator: "ann", Reason: "the bank is back"})
	require.NoError(t, err)
	assert.NotContains(t, ann.get("").text(), "problem needs attention")
}

package console_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOnlyARefusalWithARemedyIsAProblem(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	ann := newClient(t, db, "ann")
	incident.GiveUp(t, db, "pay:declined", incident.Declined)
	_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: "pay:failed", Delivery: "d", Malformed: "no amount", Refusal: ack.Exhausted})
	require.NoError(t, err)
	assert.Contains(t, ann.get("").text(), "Messages were given up")
	assert.NotContains(t, ann.get("").text(), "before they reached a handler")
	assert.Contains(t, ann.get("?page=list").text(), "pay:failed")

	database.Advance(24 * time.Hour)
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

func TestRefusalBeforeTheHandlerIsAProblemForADay(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	ann := newClient(t, db, "ann")
	_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: "orders:7", Delivery: "d", Malformed: "a private text", Refusal: ack.Conflict})
	require.NoError(t, err)
	assert.Contains(t, ann.get("").text(), "1 problem needs attention")
	assert.Contains(t, ann.get("").text(), "its key belongs to another message")
	assert.Contains(t, ann.get("").click("See all refused").text(), "orders:7")
	assert.NotContains(t, ann.as("blind").get("").html, "a private text")

	database.Advance(24 * time.Hour)
	assert.NotContains(t, ann.get("").text(), "problem needs attention")
	assert.NotContains(t, ann.get("?page=list").text(), "orders:7")
	assert.Contains(t, ann.get("?page=list&kind=delivery&state=refused").text(), "orders:7")

	database.Advance(time.Hour)
	_, err = db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: "orders:7", Delivery: "d", Malformed: "again", Refusal: ack.Conflict})
	require.NoError(t, err)
	recent, err := ops.List(t.Context(), db, ops.Filter{Kind: "delivery", State: "refused", Since: database.Now().Add(-time.Hour)})
	require.NoError(t, err)
	assert.Len(t, recent.Items, 1, "the message that has raised the alarm again")
}

package browser_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
)

// An operator reads why a call is in doubt and decides about it. Later, an auditor finds that decision.
func TestDecisionAboutACallIsFoundInTheAuditLog(t *testing.T) {
	b := openTab(t)
	s := newService(t)
	checkout := flow.Define[string, string]("checkout", flow.Options{})
	checkout.Handle(s.worker, func(f *flow.Run, _ string) (string, error) {
		return flow.Call(f, "charge", func(context.Context, string) (string, error) { return "", errors.New("certificate has expired") }, nil)
	})
	_, err := checkout.Start(t.Context(), s.db, "", &occurrence.RecordOptions{ID: "order-4711"})
	require.NoError(t, err)
	s.work()
	require.NoError(t, s.db.RecordAct(t.Context(), audit.Act{Operator: "bob" + mark, Action: "refund" + mark, Subject: "person/1", Reason: "goodwill"}))
	ann, _ := serve(t, s.db)

	b.open(ann + "?page=search&q=order-4711")
	assert.Contains(t, b.text(), "certificate has expired")
	b.click("It did not happen")
	b.submit("reason", "the bank has no charge")
	s.record(occurrence.Define[string]("render-pdf", occurrence.JobOptions{}), "pdf-1")
	_, err = s.db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Worker: "w", Triggers: []string{"render-pdf"}})
	require.NoError(t, err)
	b.open(ann + "?page=search&q=pdf-1")
	assert.Contains(t, b.text(), "is running since")

	b.open(ann + "?page=search&q=order-4711")
	b.click("See it in the audit log")
	assert.Contains(t, b.text(), "the bank has no charge")
	assert.NotContains(t, b.text(), "goodwill")
	b.click("Clear")
	b.checkLook("audit-filter")
	b.setLook(desktop, "light")
	b.click("Refund")
	b.submit("since", "1d") // the form keeps the action
	assert.Contains(t, b.text(), "goodwill")
	assert.NotContains(t, b.text(), "the bank has no charge")
	assert.Empty(t, b.takeComplaints())
}

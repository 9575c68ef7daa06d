package catalogue

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/countersign/countersign/storetest/internal/suite"
)

func TestSummaryNamesReceiptsOnce(t *testing.T) {
	proof := func(met suite.NeedSet) string { return strings.Join(newSummary(met).proof(), "\n") }
	assert.Contains(t, proof(suite.NeedSet{suite.NeedReceipts: true}), "with: receipt (receipts without events).")
	assert.Contains(t, proof(suite.NeedSet{suite.NeedReceipts: true, suite.NeedEvents: true}),
		"with: receipt (receipts with their events), eventlog (events).")

	advice := newSummary(suite.NeedSet{suite.NeedEvents: true}).adviceOn([]suite.Need{suite.NeedReceipts})
	assert.Equal(t, 1, strings.Count(strings.Join(advice, "\n"), "implement receipt.Store"), advice)
}

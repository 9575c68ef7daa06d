package console_test

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPagesOfTheAuditLogKeepTheirFilter(t *testing.T) {
	db := memory.New()
	for n := range 120 {
		act := audit.Act{Operator: []string{"ann & co", "bob"}[n%2], Action: "refund", Subject: "person/1", Reason: fmt.Sprint("case ", n)}
		require.NoError(t, db.RecordAct(t.Context(), act))
	}
	first := newClient(t, db, "reader").get("?page=audit&since=1h").click("ann & co").click("Refund")
	second := first.click("Next page")
	assert.Equal(t, 50, strings.Count(first.text(), "case "))
	assert.Equal(t, 10, strings.Count(second.text(), "case "))
	assert.NotContains(t, first.text()+second.text(), "bob")
	assert.Contains(t, second.html, `<option value="refund" selected>`)
	assert.NotEmpty(t, second.url.Query().Get("since"))
	assert.Equal(t, first.url, second.click("First page").url)
	assert.Contains(t, second.click("Clear").text(), "bob")
}

func TestStoryLeadsToItsActs(t *testing.T) {
	ann := newClient(t, incident.New(t, "").DB, "ann")
	ann.search("order-2").click("Retry").submit("reason", "another")
	log := ann.search("order-1").click("Retry").submit("reason", "repaired").click("See it in the audit log").text()
	assert.Contains(t, log, "repaired")
	assert.NotContains(t, log, "another")
	assert.Contains(t, ann.get("?page=audit&record=+order-2").text(), "another")
	assert.Contains(t, ann.get("?page=audit&record=order").text(), "Nothing fits this filter")
}

func TestWrongFilterOfTheAuditLogStaysInItsForm(t *testing.T) {
	ann := newClient(t, memory.New(), "ann")
	for query, objection := range map[string]string{
		"since=yesterday":                     "The filter “since” is neither an age",
		"since=1h&until=2h":                   "The filter “until” is not later",
		"action=%00":                          "The filter “action”",
		"record=" + strings.Repeat("a", 5000): "The filter “record” has more than",
	} {
		p := ann.get("?page=audit&operator=bob&" + query)
		assert.Equal(t, http.StatusBadRequest, p.status)
		assert.Contains(t, p.text(), objection)
		assert.Contains(t, p.html, `name="operator" value="bob"`)
	}
	assert.Equal(t, http.StatusBadRequest, ann.get("?page=audit&after=x").status)
}

// An endlessLog has nothing but the acts of one operator.
type endlessLog struct{ *memory.Store }

func (endlessLog) ListActs(_ context.Context, req audit.ListActs) (audit.Page, error) {
	return audit.Page{Acts: slices.Repeat([]audit.Act{{Operator: "robot"}}, req.Limit), Next: "more"}, nil
}

func TestAuditLogSaysThatItHasNotLookedAtAll(t *testing.T) {
	p := newClient(t, endlessLog{memory.New()}, "ann").get("?page=audit&operator=bob")
	assert.Contains(t, p.text(), "older entries can fit too")
	assert.NotContains(t, p.text(), "Nothing fits")
	assert.Equal(t, "bob", p.click("Next page").url.Query().Get("operator"))
}

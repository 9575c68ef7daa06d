package console_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/internal/testing/harness/storedsteps"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func actsOf(t *testing.T, db audit.Store) []audit.Act {
	t.Helper()
	page, err := db.ListActs(t.Context(), audit.ListActs{Limit: audit.MaxPageLimit})
	require.NoError(t, err)
	return page.Acts
}

func TestEachActionIsDoneAndRecorded(t *testing.T) {
	for _, c := range []struct{ list, button, done string }{
		{"kind=job", "Retry", "Retried"},
		{"kind=job", "Cancel", "Cancelled"},
		{"kind=job&state=waiting&name=ask-for-review", "Run now", "Made due"},
		{"kind=effect", "Retry", "Retried"},
		{"kind=effect", "Skip", "Skipped"},
		{"kind=partition", "Retry", "Retried"},
		{"kind=partition", "Skip", "Skipped"},
		{"kind=trigger", "Pause", "Paused"},
		{"kind=delivery", "It happened", "Resolved as happened"},
		{"kind=delivery", "It did not happen", "Resolved as not happened"},
		{"kind=delivery", "Give up", "Given up"},
	} {
		t.Run(c.list+" "+c.button, func(t *testing.T) {
			shop := incident.New(t, "")
			if c.button == "Give up" {
				addStoredCallInDoubt(t, shop)
			}
			preview := newClient(t, shop.DB, "blind").get("?page=list&" + c.list).click(c.button)
			story := preview.submit("reason", "I have checked", "evidence", "ch_1", "operator", "somebody else")
			assert.Contains(t, story.text(), c.done+" by blind: ")
			acts := actsOf(t, shop.DB)
			require.Len(t, acts, 1)
			assert.Equal(t, "blind", acts[0].Operator)
			assert.Contains(t, acts[0].Reason, "I have checked")
			assert.Contains(t, story.get("?page=audit").text(), "blind "+c.done)

			if c.list == "kind=partition" && c.button == "Retry" { // it still offers a retry of the same event
				return
			}
			again := preview.submit("reason", "I have checked again", "evidence", "ch_1")
			assert.Equal(t, http.StatusConflict, again.status)
			assert.Contains(t, again.text(), "Nothing was done")
			assert.Len(t, actsOf(t, shop.DB), 1)
		})
	}
}

func TestFormIsCorrectedWithoutLosingItsText(t *testing.T) {
	shop := incident.New(t, "")
	preview := newClient(t, shop.DB, "ann").get("?page=list&kind=delivery").click("It happened")
	requireInOrder(t, preview.text(), "It comes from flow:checkout order-4", shop.DoubtfulKey)
	for objection, typed := range map[string][]string{
		"Give a reason":  {"reason", " ", "evidence", "kept"},
		"Give the id":    {"reason", "kept"},
		"has more than":  {"reason", strings.Repeat("x", audit.MaxReasonBytes+1), "evidence", "kept"},
		"contains a NUL": {"reason", "a\x00", "evidence", "kept"},
	} {
		again := preview.submit(typed...)
		assert.Equal(t, http.StatusBadRequest, again.status)
		assert.Contains(t, again.text(), objection)
		assert.Contains(t, again.html, `value="kept"`)
	}
	assert.Empty(t, actsOf(t, shop.DB))

	charges := shop.Charges.Load()
	preview.submit().submit("reason", "it is in their dashboard", "evidence", "ch_1")
	shop.Work(t)
	assert.Contains(t, preview.search("order-4").text(), "send-invoice order-4")
	assert.Equal(t, charges, shop.Charges.Load())
}

func TestOnlyOfferedActionsAreDone(t *testing.T) {
	shop := incident.New(t, "")
	before := exportOf(t, shop)
	preview := newClient(t, shop.DB, "ann").get("?page=list&kind=job").click("Retry")
	action, fields := preview.form("reason", "why not")
	for other, status := range map[string]int{"erase": http.StatusBadRequest, "": http.StatusBadRequest, "run": http.StatusConflict, "pause": http.StatusConflict} {
		answer := preview.send(http.MethodPost, strings.Replace(action, "action=retry", "action="+other, 1), fields, sameOrigin)
		assert.Equal(t, status, answer.status, other)
	}
	assert.Equal(t, before, exportOf(t, shop))
	assert.NotContains(t, preview.click("Back to the timeline").get(strings.Replace(action, "page=action", "page=story&done=retry", 1)).text(), "Retried by")
}

// addStoredCallInDoubt adds the call of a job that is no flow. Unlike a flow's call, it can be given up.
func addStoredCallInDoubt(t *testing.T, shop *incident.Shop) {
	t.Helper()
	_, err := occurrence.Define[int]("pay", occurrence.JobOptions{}).Record(t.Context(), shop.DB, 1, nil)
	require.NoError(t, err)
	claim := occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w", Triggers: []string{"pay"}}
	claimed, err := shop.DB.ClaimOccurrences(t.Context(), claim)
	require.NoError(t, err)
	require.NoError(t, storedsteps.WriteLostCall(t.Context(), shop.DB, claimed[0], "charge", "timeout"))
}

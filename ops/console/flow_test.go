package console_test

import (
	"net/http"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/stretchr/testify/assert"
)

func TestOperatorGivesAHeldFlowItsOutcome(t *testing.T) {
	shop := incident.NewReturns(t, "")
	overview := newClient(t, shop.DB, "ann").get("")
	requireInOrder(t, overview.text(), "flow:return", "1 flow is held", "the warehouse is away", `signal "arrived"`)
	assert.NotContains(t, overview.text(), "countersign.flow")

	form := overview.click("Give outcome")
	assert.Equal(t, http.StatusBadRequest, form.submit("reason", "asked", "step", "restock").status, "no outcome is chosen")
	wrong := form.submit("reason", "asked", "step", "restock", "outcome", "result", "value", "shelf 7")
	assert.Equal(t, http.StatusBadRequest, wrong.status)
	assert.Contains(t, wrong.text(), "not JSON")
	story := wrong.submit("reason", "asked", "step", "restock", "outcome", "result", "value", `"shelf 7"`)
	assert.Contains(t, story.text(), "Outcome given by ann")
	shop.Work(t)
	requireInOrder(t, story.get(story.url.String()).text(), "Timeline", "call send-label", "step restock", "shelf 7", "Completed")
}

func TestConsoleSaysWhichCancellationUndoes(t *testing.T) {
	for label, voided := range map[string]int64{"Cancel and undo": 1, "End without undoing": 0} {
		shop := incident.NewReturns(t, "")
		story := newClient(t, shop.DB, "ann").search("return-1").click("flow:return return-1")
		assert.Contains(t, story.text(), `waits for signal "arrived"`)
		form := story.click(label)
		if voided == 0 {
			assert.Equal(t, http.StatusBadRequest, form.submit("reason", "a test").status, "the box is not ticked")
		}
		assert.Contains(t, form.submit("reason", "a test", "without_undo", "yes").text(), "by ann: a test")
		shop.Work(t)
		assert.Equal(t, voided, shop.Voided.Load())
	}
}

func TestFlowsAreEndedInBulkOnlyWithTheTick(t *testing.T) {
	shop := incident.NewReturns(t, "")
	list := newClient(t, shop.DB, "ann").get("?page=list&kind=job&state=waiting&name=return")
	preview := list.click("End all without undoing")
	assert.Equal(t, http.StatusBadRequest, preview.submit("reason", "tests").status)
	first := preview.submit("reason", "tests", "without_undo", "yes", "step", "1")
	assert.Contains(t, first.submit().text(), "Finished Ended without undoing 2")
}

func TestValuesOfFlowsAreHiddenLikePayloads(t *testing.T) {
	shop := incident.NewReturns(t, "<script>")
	pages := newClient(t, shop.DB, "blind").crawl("", "?page=list&kind=job&state=waiting")
	for _, p := range pages {
		assert.Equal(t, http.StatusOK, p.status, p.url)
		assert.NotContains(t, p.html, incident.Secret, p.url)
		assert.NotContains(t, p.html, "<script>", p.url)
	}
	assert.Contains(t, newClient(t, shop.DB, "ann").get("?page=list&kind=job&state=failed").text(), "Failed")
}

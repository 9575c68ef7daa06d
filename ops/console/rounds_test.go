package console_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

// newSubscriptions returns the link to the story of a long flow.
func newSubscriptions(t *testing.T) (client, *incident.Subscriptions, string) {
	db := memory.New()
	app := incident.NewSubscriptions(t, db)
	return newClient(t, db, "ann"), app, "?page=story&subject=" + string(app.Subject)
}

func TestStoryOfALongFlowOpensOnItsRound(t *testing.T) {
	ann, app, story := newSubscriptions(t)
	app.Send(t, "plan", "basic", incident.Secret+strings.Repeat("x", 1<<20-100))
	page := ann.get(story)
	requireInOrder(t, page.text(), "in round 3", "Input", incident.Secret, "Status", "on "+incident.Secret, `signal "plan" or signal "end"`,
		"The previous round", `won by signal "plan"`, "Children of older rounds", "Timeline", "round 3 begins")
	assert.Less(t, len(page.html), 100_000)
	assert.NotContains(t, page.text(), "countersign.")
	for _, p := range []string{ann.as("blind").get(story).html, ann.as("blind").search("sub-1").html} {
		assert.Contains(t, p, "payload hidden from you")
		assert.NotContains(t, p, incident.Secret)
	}
}

func TestFormSendsASignalOnce(t *testing.T) {
	ann, app, story := newSubscriptions(t)
	form := ann.get(story).click("Send signal")
	assert.Contains(t, form.text(), "The flow waits for plan or end")
	assert.Equal(t, http.StatusForbidden, ann.as("reader").get(form.url.String()).status)
	assert.Contains(t, form.submit("reason", "phoned", "signal", "plan", "value", "gold").text(), "not JSON")
	assert.Contains(t, form.submit("reason", "phoned", "signal", "plan", "value", "\"K\xf6nig\"").text(), "not encoded in UTF-8")
	assert.Contains(t, form.submit("reason", "phoned", "signal", "plan", "value", strings.Repeat("1", 1<<20+1)).text(), "more than 1,048,576 bytes")
	assert.Contains(t, form.submit("reason", "phoned", "signal", "plan", "value", strings.Repeat("1", 4<<20)).text(), "too large")

	large := `"` + strings.Repeat("/", 1<<20-10) + `"`                 // three times as long in a form
	for _, value := range []string{"\ufeff" + large + "\r\n", large} { // the first is pasted from an editor
		assert.Contains(t, form.submit("reason", "phoned", "signal", "plan", "value", value).text(), "Signal sent by ann: phoned")
		app.Work(t)
	}
	assert.Contains(t, ann.get(story).text(), "in round 2")
	assert.Equal(t, http.StatusConflict, form.submit("reason", "phoned", "signal", "plan", "value", `"other"`).status, "the flow has moved on")
	assert.Equal(t, 1, strings.Count(ann.get("?page=audit&action=signal").text(), "phoned"))
}

func TestFormOfAnOutcomeHasItsRound(t *testing.T) {
	ann, app, story := newSubscriptions(t)
	assert.NotContains(t, ann.get(story).click("Give outcome").html, `value="result"`, "a First takes only an error")
	app.Send(t, "plan", "unpaid")
	form := ann.get(story).click("Give outcome")
	outcome := []string{"reason", "paid", "step", "charge", "outcome", "result", "value", "7"}
	_, fields := form.form()
	assert.Equal(t, "1", fields.Get("round"))
	assert.Contains(t, form.submit(outcome...).text(), "Outcome given by ann")
	app.Work(t)
	app.Send(t, "plan", "unpaid")
	assert.Equal(t, http.StatusConflict, form.submit(append(outcome, "reason", "paid again")...).status)
	current := ann.get(story).click("Give outcome")
	assert.Contains(t, current.submit(append(outcome, "round", "1")...).text(), "the flow is in round 2")
}

func TestFormSaysThatDismissingDeletes(t *testing.T) {
	ann, app, story := newSubscriptions(t)
	app.Send(t, "plna", "gold")
	app.Send(t, "plan", "basic", "basic")
	assert.Contains(t, ann.get("?page=list&kind=job&state=unread").click("Dismiss all").text(), "deleted for good")
	form := ann.get(story).click("Dismiss")
	assert.Contains(t, form.text(), "Delete the signals")
	assert.NotContains(t, form.submit("reason", "a typo").text(), "plna")
}

package console_test

import (
	"net/http"
	"testing"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/stretchr/testify/assert"
)

func TestOperatorEndsADeadlock(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	flows := incident.NewFlowTrouble(db)
	flows.Deadlock(t)
	ann := newClient(t, db, "ann")
	overview := ann.get("")
	requireInOrder(t, overview.text(), "4 flows are deadlocked", "flow:transfer from-ann", "Deadlocked", "Cancel and undo one of them")
	assert.NotContains(t, overview.text(), "quarantined")
	assert.Contains(t, ann.get("?page=bulk&kind=job&action=undo").text(), "There is nothing to do", "one cancellation is enough")

	overview.click("Cancel and undo").submit("reason", "crossed")
	flows.Work(t)
	assert.Contains(t, ann.get("").text(), "Work moves")
}

func TestOperatorDismissesUnreadSignals(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	incident.NewFlowTrouble(db).LeaveUnread(t, "bill-1", "bill-2", "bill-3")
	ann := newClient(t, db, "ann")
	overview := ann.get("")
	requireInOrder(t, overview.text(), "3 flows have unread signals", "flow:bill bill-1", "It has accepted 2 signals")
	requireInOrder(t, overview.click("flow:bill bill-1").text(), "has left 2 signals unread", "Signals", "Taken", "Unread", "Unread")

	form := overview.click("Dismiss")
	assert.Equal(t, http.StatusForbidden, ann.as("reader").get(form.url.String()).status)
	requireInOrder(t, form.submit("reason", "billed by hand").text(), "Dismissed by ann", "dismissed by ann")
	assert.Contains(t, ann.get("").click("See all").click("Dismiss all").submit("reason", "tests").text(), "Finished Dismissed 2")
	assert.Contains(t, ann.get("").text(), "Work moves")
}

func TestOverviewLeadsToUnfinishedFlowsThatNeedAttention(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	incident.NewFlowTrouble(db).Spin(t, "bob", 2, database.Advance)
	ann := newClient(t, db, "ann")
	overview := ann.get("")
	requireInOrder(t, overview.text(), "1 flow has unread signals", "flow:renewal bob", "Dismissing deletes them", "1 flow has a warning")
	assert.Contains(t, ann.get("?page=bulk&kind=job&action=undo").text(), "There is nothing to do", "it is not stuck")

	overview.click("Dismiss").submit("reason", "billed by hand")
	overview = ann.get("")
	assert.NotContains(t, overview.text(), "unread")
	requireInOrder(t, overview.click("See all").text(), "flow:renewal bob", "Warning")
}

func TestEachRetryButtonWarnsOfAnOldStep(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	incident.NewFlowTrouble(db).HoldInvoices(t, database.Advance)
	const warning = "may have forgotten its key"
	overview := newClient(t, db, "ann").get("")
	assert.Contains(t, overview.text(), warning)
	assert.Contains(t, overview.click("See all").text(), warning)
	requireInOrder(t, overview.click("Retry all").text(), "2 records", "1 flow has a step", warning, "flow:invoice may", "Give outcome")
	assert.NotContains(t, overview.search("june").text(), warning)

	form := overview.search("may").click("Retry")
	assert.Contains(t, form.text(), warning)
	story := form.click("Give the outcome instead").submit("reason", "asked", "step", "charge", "outcome", "result", "value", `"ch_1"`)
	assert.NotContains(t, story.text(), warning)
}

func TestOverviewNamesTheParentOfAHeldChild(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	incident.HoldFanOut(t, db, 230)
	assert.Regexp(t, `of flow:\S+ batch-1`, newClient(t, db, "ann").get("").text())
}

package console_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/console"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOverviewSaysWhatIsStuckAndWhy(t *testing.T) {
	shop := incident.New(t, "")
	text := newClient(t, shop.DB, "ann").get("").text()
	concerns, tables, found := strings.Cut(text, "Longest wait")
	require.True(t, found)
	for _, concern := range []string{
		"job kind send-invoice 3 jobs are quarantined 3 smtp: 552 mailbox is full",
		"1 outbox message is parked order-6 confirm Parked no template for",
		"1 call needs a decision call charge of flow:checkout order-",
		"Ask the other system",
		"1 partition is quarantined bookkeeping order-7 Quarantined no account for card",
		"export 2 tenants Work has waited for 1 h 59 min",
		"Check that a worker with a handler for it is running",
	} {
		assert.Contains(t, concerns, concern)
	}
	for _, place := range []string{"Job kinds", "ask-for-review 3 scheduled", "Outbox", "Calls", "Observers", "Schedules"} {
		assert.Contains(t, tables, place)
	}
	assert.NotContains(t, text, "Work moves")
	assert.NotContains(t, tables, "Projections", "the shop has none")
}

func TestOverviewIsGreenOnlyWhileWorkMoves(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	ann := newClient(t, db, "ann")
	ann.handler = newConsole(t, db, console.Options{MaxAge: time.Minute})
	assert.Contains(t, ann.get("").text(), "The database answers, and has no work yet")

	_, err := incident.Export.Record(t.Context(), db, incident.Order{}, &occurrence.RecordOptions{ID: "march", Delay: 30 * 24 * time.Hour})
	require.NoError(t, err)
	database.Advance(30*24*time.Hour + time.Minute)
	assert.Contains(t, ann.get("").text(), "Work moves", "its age counts from the time when it was due")

	database.Advance(time.Second)
	late := ann.get("")
	assert.Contains(t, late.text(), "1 problem needs attention")
	assert.Contains(t, late.click("See the oldest").text(), "export march")
}

func TestTenantsAreGroupedAndPaged(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	for n := range 60 {
		scope := countersign.Namespace{EventStore: "shop", Name: fmt.Sprintf("tenant-%02d", n)}.Scope()
		_, err := incident.Export.Record(t.Context(), db, incident.Order{}, &occurrence.RecordOptions{ID: "march", Scope: scope})
		require.NoError(t, err)
	}
	ann := newClient(t, db, "ann")
	ann.get("?page=list&kind=trigger&tenant=tenant-59").click("Pause").submit("reason", "migration")
	overview := ann.get("")
	assert.Contains(t, overview.text(), "export 60 tenants")
	assert.NotContains(t, overview.text(), "tenant-01")

	first := overview.click("export")
	_, table, _ := strings.Cut(first.text(), "Actions")
	assert.True(t, strings.HasPrefix(table, " export tenant-59 Paused"), table)
	second := first.click("Next page")
	assert.Equal(t, 10, strings.Count(second.html, "<tr data-key"))
	assert.Contains(t, second.click("1").text(), "export march job tenant tenant-49")
}

func TestOverviewLeadsToAJobThatHasLostItsWorker(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	_, err := incident.Export.Record(t.Context(), db, incident.Order{}, &occurrence.RecordOptions{ID: "march"})
	require.NoError(t, err)
	require.NoError(t, incident.Export.Schedule(t.Context(), db, "@hourly", incident.Order{}))
	_, err = db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Triggers: []string{"export"}, Worker: "w"})
	require.NoError(t, err)
	ann := newClient(t, db, "ann")
	assert.Contains(t, ann.get("?page=list&kind=job&state=running").text(), "Running began just now lease ends")

	database.Advance(24 * time.Hour)
	overview := ann.get("")
	assert.NotContains(t, overview.text(), "next ", "the tick is overdue")
	lost := overview.click("1")
	assert.Regexp(t, "Waiting 1 Running 0 .* Worker lost began .* lease ended", lost.text())
	assert.Contains(t, lost.click("export march").text(), "export march Worker lost")
}

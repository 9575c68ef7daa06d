package console_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestEachNumberOfTheLastHourLeadsToItsList(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	flows := incident.NewRenewals(t, db, database.Advance)
	flows.Complete(1)
	flows.Fail(1)
	flows.Cancel(1)
	database.Advance(time.Hour)
	flows.Complete(3)
	flows.Cancel(2)
	flows.Fail(70) // more than a page

	overview := newClient(t, db, "ann").get("")
	assert.Contains(t, overview.text(), "Completed 3 Failed flows 70 Cancelled 2")
	assert.Contains(t, overview.text(), "flow:renewal 3 70 2")
	assert.Contains(t, overview.html, `<rect class="bad"`)
	assert.Equal(t, 3, strings.Count(overview.click("3").html, "<tr data-row"))
	assert.Equal(t, 2, strings.Count(overview.click("2").html, "<tr data-row"))
	assert.Regexp(t, "By error .* 70 the flow has failed: .*invoice 78 ", overview.click("70").text())
}

func TestFailedFlowsTakeThePlaceOfWorkMoves(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	flows := incident.NewRenewals(t, db, database.Advance)
	ann := newClient(t, db, "ann")
	later := func() string {
		database.Advance(time.Minute)
		return ann.get("").text()
	}
	flows.Complete(1)
	flows.Fail(9)
	assert.Contains(t, later(), "Work moves")

	flows.Tenant = "eu"
	flows.Fail(1)
	text := later()
	assert.Regexp(t, "Flows are failing .* flow:renewal The latest 10 flows have all failed 10 .*invoice 11 for card "+incident.Secret, text)
	assert.NotContains(t, text, "Work moves")
	assert.NotContains(t, text, "attention")
	hidden := ann.as("reader").get("").text()
	assert.Contains(t, hidden, "have all failed 10 The error is hidden")
	assert.NotContains(t, hidden, incident.Secret)
	assert.Contains(t, ann.get("").text(), incident.Secret, "both have used one read")

	database.Advance(58 * time.Minute)
	assert.Contains(t, later(), "Work moves", "only the last one is within the hour")
	flows.Fail(10)
	assert.NotContains(t, later(), "Work moves")
	flows.Complete(1)
	assert.Contains(t, later(), "Work moves")
}

func TestJobThatWasCancelledWhileItRanCountsFromItsEnd(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	_, err := incident.Export.Record(t.Context(), db, incident.Order{}, &occurrence.RecordOptions{ID: "march"})
	require.NoError(t, err)
	_, err = db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Triggers: []string{"export"}, Worker: "w"})
	require.NoError(t, err)
	require.NoError(t, incident.Export.Ref("march").Cancel(t.Context(), db, "not needed"))
	ann := newClient(t, db, "ann")
	assert.Contains(t, ann.get("").text(), "Cancelled 1")
	database.Advance(time.Hour + time.Second)
	assert.Contains(t, ann.get("").text(), "Cancelled 0")
}

func TestLastHourShowsNoZeroForWhatIsGone(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	flows := incident.NewRenewals(t, db, database.Advance)
	flows.Fail(2)
	database.Advance(20 * time.Minute)
	flows.Complete(3)

	_, err := db.PruneOccurrences(t.Context(), occurrence.PruneOccurrences{Scope: countersign.DefaultScope(), State: occurrence.Completed, Age: 10 * time.Minute})
	require.NoError(t, err)
	assert.Contains(t, newClient(t, db, "ann").get("").text(), "Completed 3+ Failed flows ? Cancelled 0", "pruned flows have lost their errors")

	_, err = retention.PruneAll(t.Context(), db, retention.Policy{Jobs: 10 * time.Minute}, nil)
	require.NoError(t, err)
	assert.Regexp(t, "The last 10 min Retention has removed older jobs.* Completed 3 Failed flows 0", newClient(t, db, "ann").get("").text())
}

func TestTenantsDoNotShareTheirLastHour(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	flows := incident.NewRenewals(t, db, database.Advance)
	flows.Tenant = "eu"
	flows.Complete(3)
	flows.Tenant = "us"
	flows.Fail(10)
	var tenant string
	ann := newClient(t, db, "ann")
	ofSession := ann
	ofSession.handler = newConsole(t, db, console.Options{Tenant: func(*http.Request) string { return tenant }})
	for range 2 { // the second round has only reads of the first
		for name, want := range map[string]string{"": "3 Failed flows 10", "eu": "3 Failed flows 0", "us": "0 Failed flows 10"} {
			tenant = name
			text := map[bool]client{true: ann, false: ofSession}[name == ""].get("").text()
			assert.Contains(t, text, "Completed "+want)
			assert.Equal(t, name != "eu", strings.Contains(text, incident.Secret), name)
		}
		flows.Complete(1)
	}
	assert.Contains(t, ann.get("").click("flow:renewal").text(), "By error")
	assert.Contains(t, ann.get("?page=overview&kind=trigger").text(), "flow:renewal 2 tenants 3 10 0")
}

func TestLastHourOfTooManyTenantsIsALowerBound(t *testing.T) {
	const tenants = 4_100
	db := countersigntest.Memory(t).Open()
	for n := range tenants {
		scope := countersign.Namespace{EventStore: "shop", Name: fmt.Sprint(n)}.Scope()
		recorded, err := incident.Export.Record(t.Context(), db, incident.Order{}, &occurrence.RecordOptions{Scope: scope})
		require.NoError(t, err)
		_, err = db.CancelOccurrence(t.Context(), occurrence.CancelOccurrence{Scope: scope, ID: recorded.ID, Operator: "ann", Reason: "test"})
		require.NoError(t, err)
	}
	ann := newClient(t, db, "ann")
	overview := ann.get("").text()
	assert.Contains(t, overview, "Completed ? Failed jobs ? Cancelled 3,200+")
	assert.Contains(t, overview, "+ means “at least”")
	byTenant := ann.get("?page=overview&kind=trigger&name=export").text()
	assert.Contains(t, byTenant, "Cancelled 3,200+")
	assert.Regexp(t, `export \d+ 0 0 1 `, byTenant)
	assert.Regexp(t, `export \d+ \? \? \? `, ann.get("?page=overview&kind=trigger&name=export&from=4000").text())
}

func TestFailedFlowsAreFoundBehindCompletedOnes(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	flows := incident.NewRenewals(t, db, database.Advance)
	flows.Fail(3)
	flows.Complete(1_100)
	ann := newClient(t, db, "ann")
	assert.Equal(t, 3, strings.Count(ann.get("").click("3").html, "<tr data-row"))

	const tick = `<use href="#i-check"`
	cut := ann.get("?page=list&kind=job&state=completed&error=rare") // it ends after 1,000 jobs
	assert.Contains(t, cut.text(), "Next page")
	assert.NotContains(t, cut.html, tick)
	assert.Contains(t, ann.get("?page=list&kind=job&state=cancelled").html, tick)
}

// withoutEndedJobs is a database that fails to read the ends of jobs.
type withoutEndedJobs struct {
	driver.Driver
	failures *int
}

func (d withoutEndedJobs) Read(ctx context.Context, reads ...*driver.Read) error {
	if slices.ContainsFunc(reads, func(r *driver.Read) bool { return r.Table.Name == "occurrences" && r.Descending }) {
		*d.failures++
		return errors.New("too slow")
	}
	return d.Driver.Read(ctx, reads...)
}

func TestOverviewGoesOnWithoutTheLastHour(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	incident.NewRenewals(t, db, database.Advance).Complete(1)
	var failures int
	ann := newClient(t, engine.New(withoutEndedJobs{engine.DriverOf(db.Store), &failures}, engine.Options{}), "ann")
	for range 2 {
		text := ann.get("").text()
		assert.Contains(t, text, "It is not known how work has ended")
		assert.Contains(t, text, "flow:renewal")
		assert.NotContains(t, text, "Completed")
	}
	assert.Equal(t, 1, failures)
}

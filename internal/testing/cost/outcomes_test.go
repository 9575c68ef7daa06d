package cost_test

import (
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var markup = regexp.MustCompile(`<[^>]*>`)

func textOf(page string) string {
	return strings.Join(strings.Fields(markup.ReplaceAllString(page, " ")), " ")
}

// The tests of package outcomes have the bound for a million jobs and for 10,000 tenants.
func TestOverviewReadsTheLastHourOnceAMinute(t *testing.T) {
	db := openMetered(t, "memory")
	const jobs = 30
	s := db.newProcess()
	registerTriggers(t, s, "done", "stuck")
	require.NoError(t, record(t.Context(), s, shop.Scope(), append(jobsOf("done", 0, jobs), jobsOf("stuck", 0, 2)...)...))
	settleAll(t, s, shop.Scope(), "done", occurrence.Completed)
	settleAll(t, s, shop.Scope(), "stuck", occurrence.Quarantined)
	flows := incident.NewRenewals(t, s, db.clock.Advance)
	flows.Complete(1)
	flows.Cancel(1)
	flows.Fail(10)

	get := newConsole(t, wrapper{store.Wrap(db.newProcess())})
	look := func() int64 {
		return db.costOf(func() {
			text := textOf(get("page=overview"))
			assert.Contains(t, text, "Completed 31 Failed jobs 2 Failed flows 10 Cancelled 1")
			assert.Contains(t, text, "The latest 10 flows have all failed")
		}).rows
	}
	look()
	cached := look()
	db.clock.Advance(time.Minute - time.Second)
	assert.Equal(t, cached, look())
	db.clock.Advance(time.Second)
	assert.InDelta(t, cached+2*jobs, look(), jobs)
	assert.Equal(t, cached, look())
}

func TestAlertsReadFinishedFlowsOnlyForTheirLimit(t *testing.T) {
	db := openMetered(t, "memory")
	flows := incident.NewRenewals(t, db.newProcess(), db.clock.Advance)
	db.onlyTable = "occurrences"
	rowsFor := func(inARow int, want string) int64 {
		alerts := observe.New(wrapper{store.Wrap(db.newProcess())}, observe.Options{Interval: time.Hour}).Handler(observe.Limits{Stuck: true, FailedFlowsInARow: inARow})
		return db.costOf(func() {
			require.Eventually(t, func() bool {
				res := httptest.NewRecorder()
				alerts.ServeHTTP(res, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil))
				return strings.Contains(res.Body.String(), want)
			}, time.Minute, 10*time.Millisecond)
		}).rows
	}
	flows.Fail(8)
	assert.Zero(t, rowsFor(-1, `"problems":[]`))
	assert.EqualValues(t, 1+3, rowsFor(3, `"problems":["the flow renewal has failed 3 times in a row"]`))
	flows.Complete(1)
	assert.EqualValues(t, 1, rowsFor(3, `"problems":[]`))
	assert.EqualValues(t, 1, rowsFor(0, `"problems":[]`), "the default")
}

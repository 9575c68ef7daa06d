package observe_test

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/observe/internal/waiting"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFlowsThatFailInARowAreUnhealthy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		database := countersigntest.Memory(t)
		db := database.Open()
		flows := incident.NewRenewals(t, db, database.Advance)
		monitor := observe.New(db, observe.Options{})
		check := func(limits observe.Limits) (int, string) {
			time.Sleep(observe.DefaultInterval)
			return get(t, monitor.Handler(limits))
		}
		isRed := func(inARow int) bool {
			code, _ := check(observe.Limits{Age: time.Minute, Stuck: true, FailedFlowsInARow: inARow})
			return code != http.StatusOK
		}

		flows.Fail(2)
		assert.False(t, isRed(3), "there are too few")
		flows.Complete(1)
		flows.Fail(2)
		assert.False(t, isRed(3), "one has completed among them")

		database.Advance(24 * time.Hour)
		flows.Tenant = "eu"
		flows.Cancel(1)
		flows.Fail(1)
		code, body := check(observe.Limits{FailedFlowsInARow: 3})
		assert.Equal(t, http.StatusServiceUnavailable, code, "a row can be slow, and go through tenants")
		assert.Contains(t, body, `"problems":["the flow renewal has failed 3 times in a row"]`)
		assert.False(t, isRed(4))
		assert.False(t, isRed(0))
		assert.False(t, isRed(-1))

		database.Advance(time.Hour)
		assert.False(t, isRed(3), "nothing has failed for an hour")
		flows.Fail(1)
		assert.True(t, isRed(3))
		flows.Tenant = "us"
		flows.Complete(1)
		assert.False(t, isRed(3))
	})
}

// problemsOf returns the body of a health check by a new monitor.
func problemsOf(t *testing.T, db observe.Store, limits observe.Limits) string {
	t.Helper()
	_, body := get(t, observe.New(db, observe.Options{}).Handler(limits))
	return body
}

const noProblems = `"problems":[]`

func TestTwentyFailedFlowsAreUnhealthyWithStuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		database := countersigntest.Memory(t)
		db := database.Open()
		flows := incident.NewRenewals(t, db, database.Advance)

		flows.Fail(19)
		assert.Contains(t, problemsOf(t, db, observe.Limits{Stuck: true}), noProblems)
		flows.Fail(1)
		assert.Contains(t, problemsOf(t, db, observe.Limits{Stuck: true}), "has failed 20 times in a row")
		for _, limits := range []observe.Limits{{}, {Age: time.Hour}, {Stuck: true, FailedFlowsInARow: -1}} {
			assert.Contains(t, problemsOf(t, db, limits), noProblems, limits)
		}
	})
}

func TestFailedFlowsRaiseNoAlarmWhileOneThatBeganAmongThemWaits(t *testing.T) {
	for name, c := range map[string]struct {
		others int    // that wait, and began before or after all failures
		tenant string // of the flow among the failures
	}{
		"alone":                     {others: 1},
		"in another tenant":         {others: 1, tenant: "eu"},
		"behind many other flows":   {others: 1_001},
		"behind many, other tenant": {others: 1_001, tenant: "eu"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				database := countersigntest.Memory(t)
				db := database.Open()
				flows := incident.NewRenewals(t, db, database.Advance)

				flows.Postpone(1)
				flows.Fail(10)
				flows.Tenant = c.tenant
				among := flows.Postpone(1)
				flows.Tenant = ""
				flows.Fail(10)
				flows.Postpone(c.others)
				both := []observe.Limits{{Stuck: true}, {FailedFlowsInARow: 11}}
				for _, limits := range both {
					assert.Contains(t, problemsOf(t, db, limits), noProblems, limits)
				}
				assert.Contains(t, problemsOf(t, db, observe.Limits{FailedFlowsInARow: 10}), "10 times in a row")

				require.NoError(t, among.Cancel(t.Context(), db, "not needed"))
				for _, limits := range both {
					assert.Contains(t, problemsOf(t, db, limits), "times in a row", limits)
				}
			})
		})
	}
}

func TestFlowsThatCannotBeSeenAreNotHealthy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		code, body := get(t, observe.New(&waiting.Store{}, observe.Options{}).Handler(observe.Limits{FailedFlowsInARow: 3}))
		assert.Equal(t, http.StatusServiceUnavailable, code)
		assert.Contains(t, body, "FailedFlowsInARow can't be checked")

		_, body = get(t, observe.New(&waiting.Store{}, observe.Options{}).Handler(observe.Limits{Stuck: true}))
		assert.NotContains(t, body, "FailedFlowsInARow", "the default is silent")
		assert.NotContains(t, body, "flows could not be read")
	})
}

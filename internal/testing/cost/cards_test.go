package cost_test

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/ops/console"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCardsAndLimitsDoNotGrowWithFinishedRecords(t *testing.T) {
	db := openMetered(t, "memory")
	s := db.newProcess()
	incident.FillWaits(t, s, db.clock.Advance)
	db.clock.Advance(25 * time.Hour) // the first job with the order key is late
	registerTriggers(t, s, "done")
	allowLeases(t, s, tenant(0).Scope(), "done")
	costOfPage := func(query string, wants ...string) readCost {
		handler, err := console.New(db.newProcess(), console.Options{Timeout: time.Minute, Authenticate: func(*http.Request) (console.Operator, error) {
			return console.Operator{Name: "ann", MayAct: true, MaySeePayloads: true, MayChangeLimits: true}, nil
		}})
		require.NoError(t, err)
		res := httptest.NewRecorder()
		cost := db.costOf(func() {
			handler.ServeHTTP(res, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/?"+query, nil))
		})
		require.Equal(t, http.StatusOK, res.Code, query)
		for _, want := range wants {
			assert.Contains(t, res.Body.String(), want)
		}
		return cost
	}
	costs := func() []readCost {
		db.clock.Advance(2 * time.Hour) // the overview counts the last hour, and outcomes_test.go has the bound of that
		return []readCost{
			costOfPage("page=overview", "Retry these 2", "4 jobs are failing", "3 flows have a call in doubt"),
			costOfPage("page=overview&kind=trigger&name=ship", "This job holds the key"),
			costOfPage("page=limits", "1 per day"),
		}
	}
	addFinished(t, db, 1, 0, 210) // there are more acts than the limits read
	before := costs()
	addFinished(t, db, 1, 210, 420)
	for i, after := range costs() {
		assert.LessOrEqual(t, after.statements, before[i].statements, i)
		assert.LessOrEqual(t, after.rows, before[i].rows, i)
	}
}

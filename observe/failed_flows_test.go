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

func TestFlowsThatCannotBeSeenAreNotHealthy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		code, body := get(t, observe.New(&waiting.Store{}, observe.Options{}).Handler(observe.Limits{FailedFlowsInARow: 3}))
		assert.Equal(t, http.StatusServiceUnavailable, code)
		assert.Contains(t, body, "FailedFlowsInARow can't be checked")
	})
}

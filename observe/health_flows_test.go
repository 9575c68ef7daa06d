package observe_test

import (
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/observe"
	"github.com/stretchr/testify/assert"
)

func TestDeadlocksAreUnhealthyAndUnreadSignalsAndWarningsAreNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		database := countersigntest.Memory(t)
		db := database.Open()
		check := func() (int, string) {
			return get(t, observe.New(db, observe.Options{}).Handler(observe.Limits{Stuck: true}))
		}
		flows := incident.NewFlowTrouble(db)
		flows.LeaveUnread(t, "bill-1")
		flows.Spin(t, "ann", 1, database.Advance)
		code, body := check()
		assert.Equal(t, http.StatusOK, code)
		assert.Contains(t, body, `"unread":2,"warned":1`)

		flows.Deadlock(t)
		code, body = check()
		assert.Equal(t, http.StatusServiceUnavailable, code)
		assert.Contains(t, body, `"quarantined":0,"deadlocked":4`)
	})
}

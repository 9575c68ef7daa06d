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

func TestDeadlocksAreUnhealthyAndUnreadSignalsAreNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := countersigntest.Memory(t).Open()
		check := func() (int, string) {
			return get(t, observe.New(db, observe.Options{}).Handler(observe.Limits{Stuck: true}))
		}
		flows := incident.NewFlowTrouble(db)
		flows.LeaveUnread(t, "bill-1")
		code, body := check()
		assert.Equal(t, http.StatusOK, code)
		assert.Contains(t, body, `"unread":1`)

		flows.Deadlock(t)
		code, body = check()
		assert.Equal(t, http.StatusServiceUnavailable, code)
		assert.Contains(t, body, `"quarantined":0,"deadlocked":4`)
	})
}

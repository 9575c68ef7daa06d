package observe_test

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/observe"
	"github.com/stretchr/testify/assert"
)

func TestRowsOfNewJobsAreUnhealthyIfTheyAreOldOrRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := countersigntest.Memory(t).Open()
		check := func() (int, string) {
			return get(t, observe.New(db, observe.Options{}).Handler(observe.Limits{JobAge: time.Minute, Stuck: true}))
		}
		incident.InsertRows(t, db.Store, 0, incident.Row{})
		code, _ := check()
		assert.Equal(t, http.StatusOK, code)

		incident.RefuseRows(t, db.Store, incident.Row{})
		incident.InsertRows(t, db.Store, time.Hour, incident.Row{})
		code, body := check()
		assert.Equal(t, http.StatusServiceUnavailable, code)
		assert.Regexp(t, `the oldest row of new_jobs waits for 360\d seconds.*TakeNewJobs.*records that need an operator: 1`, body)
		assert.Regexp(t, `"new_jobs":\{"waiting":1,"oldest_seconds":360[\d.]+,"refused":1\}`, body)
	})
}

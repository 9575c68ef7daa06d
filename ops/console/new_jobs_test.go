package console_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRefusedRowOfNewJobsIsReplayed(t *testing.T) {
	db := memory.New()
	incident.RefuseRows(t, db.Store, incident.Row{"id": "order-1"})
	ann := newClient(t, db, "ann")
	overview := ann.get("")
	assert.Contains(t, overview.text(), "1 row was refused")
	for _, p := range ann.as("blind").crawl("") {
		require.Equal(t, http.StatusOK, p.status, p.url.String())
		assert.NotContains(t, p.html, incident.Secret, p.url.String())
	}
	preview := overview.click("Replay")
	assert.NotRegexp(t, `broker|consumer|\bcall\b`, overview.text()+preview.text())
	assert.Contains(t, preview.submit("reason", "too early").text(), "stays a dead letter")

	incident.SetMailSchema(t, db.Store, "true")
	assert.Regexp(t, `(?s)Replayed.*(row of new_jobs|new job)`, preview.submit("reason", "fixed").text())
	assert.Contains(t, ann.search("order-1").text(), "waits for a worker")
}

func TestOverviewSaysWhoTakesNewJobs(t *testing.T) {
	db := memory.New()
	incident.InsertRows(t, db.Store, time.Hour, incident.Row{"id": "order-1"})
	overview := newClient(t, db, "ann").get("")
	assert.Contains(t, overview.text(), "Check that countersign-server or a worker with TakeNewJobs is running.")
	assert.Contains(t, overview.click("See the oldest").text(), "The job mail order-1 is still a row of new_jobs")
}

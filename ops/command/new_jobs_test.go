package command_test

import (
	"regexp"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/stretchr/testify/assert"
)

func TestRowsOfNewJobsAreShownAndReplayed(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	incident.RefuseRows(t, db.Store, incident.Row{"id": "order-1"})
	incident.InsertRows(t, db.Store, time.Hour, incident.Row{"id": "order-2", "tenant": "acme", "event_store": "shop"})
	status := s.run(1, "status")
	assert.Regexp(t, `new_jobs +countersign.new_jobs +1 +1h0m +0 +1 +nobody takes its rows: run countersign-server.*1 row was refused`, status)
	assert.Contains(t, status, "1 needs attention")
	assert.Contains(t, s.run(0, "find order-2"), "is still a row of new_jobs")
	assert.Contains(t, s.run(0, "erase-tenant -dry-run acme"), "in the event store shop")

	subject := regexp.MustCompile(`delivery/\S+`).FindString(s.run(0, "list"))
	story := s.run(0, "show -payload "+subject)
	assert.Contains(t, story, incident.Secret)
	assert.NotRegexp(t, "broker|consumer", story)
	assert.Contains(t, s.run(1, "replay -reason fixed "+subject), "still can't become a job")
	incident.SetMailSchema(t, db.Store, "true")
	assert.Contains(t, s.run(0, "replay -reason fixed "+subject), "is now recorded")
	assert.Contains(t, s.run(0, "find order-1"), "is due, and waits for a worker")
}

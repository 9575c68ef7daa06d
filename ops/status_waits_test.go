package ops_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFailingJobsNeedAttentionBeforeTheyAreLate(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	firstFailure := database.Now()
	incident.FillWaits(t, db, database.Advance)
	o, err := ops.ReadOverview(t.Context(), db)
	require.NoError(t, err)

	places := o.NeedsAttention(24 * time.Hour)
	require.NotEmpty(t, places)
	p := places[len(places)-1] // after those that are stuck
	assert.Equal(t, incident.FailingKind, p.Name)
	assert.Equal(t, 4, p.Failing)
	assert.Equal(t, incident.FailingError, p.Error)
	assert.WithinDuration(t, firstFailure, p.FailingSince, 0)
	assert.WithinDuration(t, firstFailure, p.Since, 0)
	assert.NotEmpty(t, p.FailingItem)
	assert.Equal(t, p.FailingItem, p.Oldest)
}

func TestNotesOfStatusFitTheCauseBehindAWrapper(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	incident.FillWaits(t, db, database.Advance)
	status, err := ops.Status(t.Context(), store.Wrap(db))
	require.NoError(t, err)
	notes := map[string]string{}
	for _, b := range status {
		notes[b.Name] = b.Note
	}
	assert.Subset(t, notes, map[string]string{
		"trigger/default/default/invoice":    "4 jobs are failing: " + incident.FailingError,
		"trigger/default/default/newsletter": "7 jobs wait for the rate limit, as planned",
		"trigger/default/default/ship":       "8 jobs wait for an earlier job with the same order key",
		"trigger/default/default/import":     "",
	})
}

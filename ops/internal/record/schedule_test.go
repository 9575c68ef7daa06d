package record

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/cron"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFailingScheduleGetsTheAdviceForItsError(t *testing.T) {
	noteAfter := func(lastError string) string {
		// This program knows the zone, although a worker may not.
		status := occurrence.ScheduleStatus{Schedule: occurrence.Schedule{ID: "s", Trigger: "t", Cron: "@daily"}, LastError: lastError}
		return ScheduleItem(countersign.DefaultScope(), status).Note
	}
	_, unknownZone := cron.Parse("@daily", "Mars/Olympus")
	require.Error(t, unknownZone)
	assert.Contains(t, noteAfter(unknownZone.Error()), "time/tzdata")
	assert.NotContains(t, noteAfter(unknownZone.Error()), "payload")

	invalid := &occurrence.PayloadInvalidError{Violations: []occurrence.Violation{{Message: "time zone is unknown"}}}
	assert.Contains(t, noteAfter(invalid.Error()), "with a payload")
	assert.Equal(t, "Its last tick could not be recorded.", noteAfter("the database's clock was set back"))
}

package countersigntest_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A frequent schedule neither takes the test for ever, nor hides the ticks of a rare one.
func TestRunFlowsForStopsAtTicks(t *testing.T) {
	test := countersigntest.Memory(t)
	test.Set(time.Date(2031, 1, 1, 0, 0, 0, 0, time.UTC))
	db := test.Open()
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	ticks := map[string]int{}
	job := occurrence.Define[string]("tick", occurrence.JobOptions{})
	job.Handle(worker, func(_ context.Context, name string, _ occurrence.Claimed) error {
		ticks[name]++
		return nil
	})
	for name, cron := range map[string]string{"monthly": "0 23 L * *", "often": "* * * * *"} {
		require.NoError(t, job.Schedule(t.Context(), db, cron, name, &occurrence.ScheduleOptions{ID: name}))
	}
	test.RunFlowsFor(worker, 365*24*time.Hour)
	assert.Equal(t, map[string]int{"monthly": 12, "often": 400 + 12 + 1}, ticks, "it also ticks at each other stop, and at the end")
}

package occurrence_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func newLoggingWorker(db occurrence.Queue, scope countersign.Scope, log *bytes.Buffer) *occurrence.Worker {
	return occurrence.NewWorker(db, scope, occurrence.WorkerOptions{Logger: slog.New(slog.NewTextHandler(log, nil))})
}

func TestJobWithoutItsLimitKeyPausesNoOthers(t *testing.T) {
	db := memory.New()
	var log bytes.Buffer
	worker := newLoggingWorker(db, countersign.DefaultScope(), &log)
	hostHook.Handle(worker, func(_ context.Context, host string, _ occurrence.Claimed) error {
		if host == "busy" {
			return Endpoint.Throttled(time.Hour, nil)
		}
		return nil
	})
	for n, host := range []string{"busy", "busy", "a", "b", "c"} {
		_, err := hostHook.WithLimitKey(nil).Record(t.Context(), db, host, &occurrence.RecordOptions{ID: fmt.Sprint(n)})
		require.NoError(t, err)
	}

	handled, err := worker.RunDue(t.Context())

	require.NoError(t, err)
	assert.Len(t, handled.Done, 3)
	assert.Len(t, handled.Postponed, 2)
	assert.Equal(t, 1, strings.Count(log.String(), "lacks the key of its kind's WithLimitKey"))
}

func TestLimitInTwoEventStoresIsLoggedOnce(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	var log bytes.Buffer
	work := func(scope countersign.Scope) (warnings int) {
		worker := newLoggingWorker(db, scope, &log)
		hostHook.Handle(worker, func(context.Context, string, occurrence.Claimed) error { return nil })
		_, err := worker.RunDue(t.Context())
		require.NoError(t, err)
		return strings.Count(log.String(), "counts separately in each event store")
	}

	assert.Zero(t, work(countersign.DefaultScope()))
	assert.Equal(t, 1, work(countersign.Application("shop")))
	test.Advance(time.Hour)
	assert.Equal(t, 1, work(countersign.DefaultScope()))
}

func TestSchedulesThatRecordTheSameJobAreNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		bill := occurrence.Define[string]("bill", occurrence.JobOptions{})
		require.NoError(t, bill.Schedule(t.Context(), db, "@every 1m", "north"))
		for _, region := range []string{"north", "south"} {
			require.NoError(t, bill.Schedule(t.Context(), db, "@every 1m", region, &occurrence.ScheduleOptions{ID: region}))
		}
		var log bytes.Buffer
		worker := newLoggingWorker(db, countersign.DefaultScope(), &log)
		bill.Handle(worker, func(context.Context, string, occurrence.Claimed) error { return nil })
		ctx, stop := context.WithTimeout(t.Context(), 5*time.Minute)
		defer stop()
		require.Error(t, worker.Run(ctx))

		assert.Equal(t, 1, strings.Count(log.String(), "two schedules record the same job"))
		assert.NotContains(t, log.String(), "south")
		status, err := ops.Status(t.Context(), db)
		require.NoError(t, err)
		assert.Equal(t, 1, strings.Count(fmt.Sprint(status), "records the same job at the same times"))
	})
}

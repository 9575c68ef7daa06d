package occurrence_test

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A wallClock goes on while its machine is suspended. Go's timers don't.
type wallClock struct{ suspended atomic.Int64 }

func (c *wallClock) Now() time.Time {
	return time.Now().Round(0).Add(time.Duration(c.suspended.Load()))
}

func TestWorkerThatClaimsItsRunningJobAgainStopsTheOlderRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var clock wallClock
		db := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: &clock})
		backup := occurrence.Define[int]("backup", occurrence.JobOptions{Concurrency: 1})
		_, err := backup.Record(t.Context(), db, 1, &occurrence.RecordOptions{ID: "1"})
		require.NoError(t, err)
		runs := make(chan context.Context, 3)
		w := occurrence.NewWorker(db, countersign.Scope{}, occurrence.WorkerOptions{Lease: occurrence.MaxLease, Logger: slog.New(slog.DiscardHandler)})
		backup.Handle(w, func(ctx context.Context, _ int, _ occurrence.Claimed) error {
			runs <- ctx
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-time.After(2 * time.Minute):
				return nil
			}
		})
		_ = during(t, w, func() {
			older := <-runs
			for range 2 { // the end of the first run must not make the worker forget the second
				time.Sleep(time.Second)
				clock.suspended.Add(int64(8 * time.Hour))
				newer := <-runs
				var lost *occurrence.LeaseLostError
				assert.ErrorAs(t, context.Cause(older), &lost)
				assert.NoError(t, newer.Err())
				older = newer
			}
			time.Sleep(3 * time.Minute)
		})
		status, err := backup.Ref("1").Read(t.Context(), db)
		require.NoError(t, err)
		assert.Equal(t, occurrence.Completed, status.State)
	})
}

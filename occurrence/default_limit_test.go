package occurrence_test

import (
	"context"
	"log/slog"
	"strings"
	"sync"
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

func TestWorkerWarnsWhenTheDefaultConcurrencyHoldsJobsBack(t *testing.T) {
	for name, c := range map[string]struct {
		concurrency, workers, slots, jobs int
		running, warnings                 int
	}{
		"two workers":      {workers: 2, jobs: 200, running: 32, warnings: 1},
		"one large worker": {workers: 1, slots: 50, jobs: 200, running: 32, warnings: 1},
		"no free slot":     {workers: 1, jobs: 200, running: 32},
		"no backlog":       {workers: 2, jobs: 32, running: 32},
		"a chosen limit":   {concurrency: 32, workers: 2, jobs: 200, running: 32},
		"no limit":         {concurrency: occurrence.Unlimited, workers: 3, jobs: 200, running: 96},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				defer db.Close()
				resize := occurrence.Define[int]("resize", occurrence.JobOptions{Concurrency: c.concurrency})
				for i := range c.jobs {
					_, err := resize.Record(t.Context(), db, i, nil)
					require.NoError(t, err)
				}
				var log strings.Builder
				logger := slog.New(slog.NewTextHandler(&log, nil))
				var started atomic.Int64
				var workers sync.WaitGroup
				ctx, stop := context.WithCancel(t.Context())
				for range c.workers {
					worker := occurrence.NewWorker(db, countersign.Scope{}, occurrence.WorkerOptions{Concurrency: c.slots, Logger: logger})
					resize.Handle(worker, func(context.Context, int, occurrence.Claimed) error {
						started.Add(1)
						time.Sleep(5 * time.Second)
						return nil
					})
					workers.Go(func() { _ = worker.Run(ctx) })
				}
				time.Sleep(time.Second)
				assert.EqualValues(t, c.running, started.Load())
				time.Sleep(time.Minute)
				stop()
				workers.Wait()
				assert.Equal(t, c.warnings, strings.Count(log.String(), "JobOptions.Concurrency"), log.String())
			})
		})
	}
}

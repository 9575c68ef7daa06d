package occurrence_test

import (
	"context"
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

func TestKindHasNoLimitUnlessItsCodeHasOne(t *testing.T) {
	for name, c := range map[string]struct{ concurrency, workers, slots, running int }{
		"one worker":       {workers: 1, running: 32},
		"three workers":    {workers: 3, running: 96},
		"one large worker": {workers: 1, slots: 50, running: 50},
		"a chosen limit":   {concurrency: 32, workers: 2, running: 32},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				defer db.Close()
				resize := occurrence.Define[int]("resize", occurrence.JobOptions{Concurrency: c.concurrency})
				for i := range 200 {
					_, err := resize.Record(t.Context(), db, i, nil)
					require.NoError(t, err)
				}
				var started atomic.Int64
				var workers sync.WaitGroup
				ctx, stop := context.WithCancel(t.Context())
				for range c.workers {
					worker := occurrence.NewWorker(db, countersign.Scope{}, occurrence.WorkerOptions{Concurrency: c.slots})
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
			})
		})
	}
}

package cost_test

import (
	"context"
	"sync"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// isTimerDriven reports whether a request renews a lease, or polls for cancelled jobs because a handler has run for a
// quarter of a second. The process's own clock starts these requests, so a slow machine makes more of them, and the
// meters of this package leave them out. They are the only urgent requests of the measured operations.
func isTimerDriven(ctx context.Context) bool { return runner.IsUrgent(ctx) }

// On a loaded machine, any handler can be slow.
func TestMeterCountsTheSameForASlowHandler(t *testing.T) {
	onMemoryAndMongo(t, func(t *testing.T, db *meteredDB) {
		s := db.newProcess()
		job := occurrence.Define[bool]("job", occurrence.JobOptions{})
		worker := occurrence.NewWorker(s, countersign.DefaultScope(), occurrence.WorkerOptions{})
		job.Handle(worker, func(_ context.Context, awaitsPoll bool, _ occurrence.Claimed) error {
			if awaitsPoll {
				polled := make(chan struct{})
				db.afterRead.Store(new(sync.OnceFunc(func() { close(polled) })))
				<-polled
			}
			return nil
		})
		costOfJob := func(awaitsPoll bool) int64 {
			return db.costOf(func() {
				require.NoError(t, errorOf(job.Record(t.Context(), s, awaitsPoll, nil)))
				handled, err := worker.RunDue(t.Context())
				require.NoError(t, err)
				require.Len(t, handled.Done, 1)
			}).statements
		}
		costOfJob(false) // these two fill the caches
		costOfJob(false)
		fast := costOfJob(false)
		require.Positive(t, fast)
		assert.Equal(t, fast, costOfJob(true), "with a poll")
		assert.Equal(t, fast, costOfJob(false), "after the poll has opened the change stream")
	})
}

func TestTripCounterLeavesOutTimerDrivenRequests(t *testing.T) {
	onBothServers(t, func(t *testing.T, newDeployment func(*testing.T) deployment) {
		p := newDeployment(t).Open()
		require.NoError(t, deposit(t.Context(), newAccounts(p)))
		tripsOfLoad := func(ctx context.Context) int {
			load := func() { require.NoError(t, errorOf(p.LoadOwner(ctx, durable.LoadOwner{Owner: account}))) }
			return fewestTrips(4, 0, func() int { return p.tripsOf(load) })
		}
		assert.Zero(t, tripsOfLoad(runner.Urgent(t.Context())))
		assert.Positive(t, tripsOfLoad(t.Context()))
	})
}

package app_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The backlog is older than all chores, and its rate gives it one job at the beginning of each call. So the chore that
// hangs always begins after another kind of the same priority. It must go behind the healthy chores at every second
// claim, and keep its position at the others.
func TestJobThatHangsBehindAnOlderBacklogYieldsAtEverySecondClaim(t *testing.T) {
	for name, call := range map[string]func(t *testing.T, db *memory.Store, service *app.Service){
		"service": func(t *testing.T, db *memory.Store, service *app.Service) { everyMinute(t, db, service, 1) },
		"worker":  func(t *testing.T, _ *memory.Store, service *app.Service) { runWorkerEveryMinute(t, service, 1) },
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, db *memory.Store) {
				service := app.New(db, app.Options{Logger: quiet, Worker: occurrence.WorkerOptions{Concurrency: 1}})
				var begun []string
				note := func(ctx context.Context, length time.Duration, job occurrence.Claimed) error {
					begun = append(begun, job.IdempotencyID)
					return work(ctx, length)
				}
				backlog := kindWithRate("backlog", 1, 55*time.Second)
				backlog.Handle(service.Worker, note)
				chore.Handle(service.Worker, note)
				recordChores(t, db, backlog, "old", 10, time.Second)
				time.Sleep(time.Second)
				recordChores(t, db, chore, "hangs", 1, time.Hour)
				expectCall := func(want ...string) {
					begun = nil
					call(t, db, service)
					require.Equal(t, want, begun)
				}
				expectCall("old0", "hangs0")
				recordChores(t, db, chore, "healthy", 1, time.Second)
				expectCall("old1", "hangs0")
				expectCall("old2", "hangs0")
				expectCall("old3", "healthy0", "hangs0")
				assert.Zero(t, readChore(t, db, "hangs0").Attempt)
			})
		})
	}
}

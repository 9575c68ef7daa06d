package occurrence_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/sqlitetemplate"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// addJobs records n jobs in the default queue, which can all run at once.
func addJobs(t *testing.T, db store.Backend, trigger string, n, attempts int) {
	t.Helper()
	require.NoError(t, occurrence.Configure(t.Context(), db, occurrence.ConfigureTrigger{Trigger: trigger, LiveLeases: n, AttemptLimit: attempts}))
	for i := range n {
		require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, trigger, fmt.Sprint(i), nil))
	}
}

func countJobs(t *testing.T, db store.Backend, trigger string, state occurrence.State) int {
	t.Helper()
	page, err := db.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: countersign.DefaultScope(), Trigger: trigger, State: state})
	require.NoError(t, err)
	return len(page.Occurrences)
}

// runUntilKilled is a process with a worker for each list of triggers. A job of "kill" closes its
// handle, so that nothing more is stored.
func runUntilKilled(t *testing.T, medium *memory.Medium, workers [][]string) {
	db := memory.OpenWith(medium, nil)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var running sync.WaitGroup
	for _, triggers := range workers {
		w := occurrence.NewWorker(adapter.Of(db), countersign.Scope{}, occurrence.WorkerOptions{})
		for _, trigger := range triggers {
			w.Handle(trigger, func(context.Context, occurrence.Claimed) error {
				time.Sleep(10 * time.Millisecond)
				if trigger == "kill" {
					return db.Close()
				}
				time.Sleep(time.Second)
				return nil
			})
		}
		running.Go(func() { _ = w.Run(ctx) })
	}
	running.Wait()
}

func TestJobThatKillsItsProcessIsQuarantinedAlone(t *testing.T) {
	tier.Slow(t)
	for _, workers := range [][][]string{{{"kill", "before", "after"}}, {{"kill"}, {"before", "after"}}} {
		for _, limits := range [][2]int{{10, 10}, {2, 2}, {10, 2}, {2, 10}, {3, 3}} {
			t.Run(fmt.Sprint(workers, limits), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					medium := memory.NewMedium()
					db := memory.OpenWith(medium, nil)
					addJobs(t, db, "before", 10, limits[1])
					addJobs(t, db, "kill", 3, limits[0])
					addJobs(t, db, "after", 40, limits[1])
					for range 40 {
						runUntilKilled(t, medium, workers)
						if countJobs(t, db, "", occurrence.Waiting)+countJobs(t, db, "", occurrence.InProgress) == 0 {
							break
						}
					}
					assert.Equal(t, 3, countJobs(t, db, "kill", occurrence.Quarantined))
					assert.Equal(t, 50, countJobs(t, db, "", occurrence.Completed))
				})
			})
		}
	}
}

func TestJobsRunTogetherAfterOneCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		addJobs(t, db, "send", 10, 0)
		_, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "dead", Max: 10})
		require.NoError(t, err)
		w := occurrence.NewWorker(db, countersign.Scope{}, occurrence.WorkerOptions{})
		w.Handle("send", func(context.Context, occurrence.Claimed) error { time.Sleep(time.Second); return nil })
		_ = during(t, w, func() { time.Sleep(occurrence.DefaultLease + 2*time.Second) })
		assert.Equal(t, 10, countJobs(t, db, "send", occurrence.Completed))
	})
}

// Each transaction holds the only write lock for longer than a lease. That costs no job its only
// attempt: not the one that has the lock, not those that wait for it, and not one that needs none.
func TestLongTransactionsUseUpNoAttempts(t *testing.T) {
	for name, open := range map[string]func(t *testing.T) store.Backend{
		"memory": func(*testing.T) store.Backend { return memory.New() },
		"sqlite": func(t *testing.T) store.Backend {
			db, err := sqlite.Open(t.Context(), sqlitetemplate.NewFile(t), nil)
			require.NoError(t, err)
			t.Cleanup(func() { assert.NoError(t, db.Close()) })
			return db
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const lease = 6 * time.Second
				db := open(t)
				addJobs(t, db, "write", 4, 1)
				addJobs(t, db, "call", 1, 1)
				w := occurrence.NewWorker(db, countersign.Scope{}, occurrence.WorkerOptions{Lease: lease})
				w.Handle("write", func(ctx context.Context, job occurrence.Claimed) error {
					err := store.Atomically(ctx, db, func(ctx context.Context, tx store.Backend) error {
						time.Sleep(2 * lease)
						return job.Complete(ctx, tx)
					})
					if err != nil {
						return errors.New("an error that hides its cause")
					}
					return nil
				})
				w.Handle("call", func(ctx context.Context, _ occurrence.Claimed) error {
					time.Sleep(5 * lease)
					return context.Cause(ctx)
				})
				_ = during(t, w, func() { time.Sleep(12 * lease) })
				assert.Equal(t, 5, countJobs(t, db, "", occurrence.Completed))
			})
		})
	}
}

func TestBusyStorePostponesAJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newQueue(t)
		record(t, db, 1)
		w := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{})
		w.Handle("send", func(context.Context, occurrence.Claimed) error { return fmt.Errorf("save: %w", &store.BusyError{}) })
		handled, err := w.RunDue(t.Context())
		require.NoError(t, err)
		assert.Len(t, handled.Postponed, 1)
	})
}

func TestCancelledHandlerThatGoesOnKeepsItsPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newQueue(t)
		require.NoError(t, occurrence.Configure(t.Context(), db, occurrence.ConfigureTrigger{Scope: scope, Trigger: "send", LiveLeases: 1}))
		record(t, db, 1, 2)
		var begun atomic.Int32
		mayReturn := make(chan struct{})
		w := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{})
		w.Handle("send", func(context.Context, occurrence.Claimed) error {
			begun.Add(1)
			<-mayReturn
			return nil
		})
		_ = during(t, w, func() {
			synctest.Wait()
			_, err := db.CancelOccurrence(t.Context(), occurrence.CancelOccurrence{Scope: scope, ID: read(t, db, 1).ID, Operator: "ann"})
			assert.NoError(t, err)
			time.Sleep(occurrence.DefaultLease - time.Second)
			assert.EqualValues(t, 1, begun.Load())
			close(mayReturn)
			synctest.Wait()
			assert.EqualValues(t, 2, begun.Load())
		})
	})
}

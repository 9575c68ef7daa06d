package cost_test

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/cost"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	smallBacklog = 80
	largeBacklog = 10 * smallBacklog

	flatSlackMiB = 8 // what a flat runner may add with the large backlog, which has at least 150 MiB more
)

// A memoryRow says how much memory a runner may need while payloads of 256 KiB wait.
type memoryRow struct {
	name    string
	backlog backlog
	runner  backlogRunner

	// A runner without a ceiling is flat: it needs no more for the large backlog than for the small one.
	ceilingMiB int64
	// option limits a runner that is not flat. If it is set to 1, the runner is flat.
	option string
	// smallItems replaces smallBacklog, if that is too small to keep the runner's slots full for a whole measurement.
	smallItems int
}

// memoryTable has each runner. If you add one, add it here, and to "Memory" in docs/reference/limits.md.
var memoryTable = []memoryRow{
	{name: "worker", backlog: waitingJobs, runner: runWorker},
	{name: "worker of flows", backlog: waitingFlows, runner: runFlows},
	{name: "gate on jobs", backlog: waitingJobs, runner: runGate, smallItems: 3 * ack.DefaultConcurrency},
	{name: "consumer", backlog: nothingStored, runner: runConsumer(""), ceilingMiB: 64 + 24, option: "ack.Options.Concurrency"},
	{name: "consumer of one order key", backlog: nothingStored, runner: runConsumer("ann"), ceilingMiB: 64 + 24}, // 64 MiB wait for their key

	{name: "relay, 20 messages for each key", backlog: messagesOf(20), runner: runRelay, ceilingMiB: 100, option: "relay.Options.Concurrency"},
	{name: "relay, 8 messages for each key", backlog: messagesOf(8), runner: runRelay, ceilingMiB: 100, option: "relay.Options.Concurrency"},
	{name: "relay in transactions", backlog: messagesOf(20), runner: runTxRelay},

	{name: "observer, 80 events for each source", backlog: eventsOf(80), runner: runObserver, ceilingMiB: 100, option: "ObserverOptions.Concurrency"},
	{name: "observer, 40 events for each source", backlog: eventsOf(40), runner: runObserver, ceilingMiB: 140, option: "ObserverOptions.Concurrency"},
	{name: "observer in transactions", backlog: eventsOf(80), runner: runTxObserver},
	{name: "observer in pages", backlog: eventsOf(80), runner: runPageObserver},

	{name: "projection", backlog: waitingRecords, runner: runProjection, ceilingMiB: 170, option: "projection.Options.Concurrency"},
	{name: "projection of latest values", backlog: waitingValues, runner: runLatestProjection, ceilingMiB: 170, option: "projection.Options.Concurrency"},
	{name: "projection in transactions", backlog: waitingRecords, runner: runTxProjection},
	{name: "projection in pages", backlog: waitingRecords, runner: runPageProjection},
}

// With -v, the test prints the table. It uses SQLite, which keeps its own pages outside of the heap.
func TestMemoryOfRunnersWithABacklog(t *testing.T) {
	tier.Thorough(t)
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.DiscardHandler)) // each runner is stopped in the middle of its work
	files := backlogFiles{folder: t.TempDir()}
	for _, row := range memoryTable {
		t.Run(row.name, func(t *testing.T) {
			smallItems := cmp.Or(row.smallItems, smallBacklog)
			small := row.measure(t, files, smallItems, 0)
			large := row.measure(t, files, largeBacklog, 0)
			t.Logf("%d MiB with %d payloads, %d MiB with %d", small, smallItems, large, largeBacklog)
			if row.ceilingMiB == 0 {
				assert.LessOrEqual(t, large, small+flatSlackMiB, "the runner is not flat")
				return
			}
			assert.Less(t, large, row.ceilingMiB)
			if row.option != "" {
				limited := row.measure(t, files, largeBacklog, 1)
				t.Logf("%d MiB with %s = 1", limited, row.option)
				assert.LessOrEqual(t, limited, small+flatSlackMiB, "%s does not limit the memory", row.option)
			}
		})
	}
}

// measure returns the most MiB that the runner adds to the live heap, while each call of its handler takes two seconds.
// It takes its samples when all goroutines wait, so it leaves out the buffers of a read that is under way.
func (row memoryRow) measure(t *testing.T, files backlogFiles, items, concurrency int) (peakMiB int64) {
	t.Helper()
	path := files.copyOf(t, row.backlog, items)
	defer func() { assert.NoError(t, os.Remove(path)) }()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Hour) // the backlog was written when its own bubble began
		db, err := sqlite.Open(t.Context(), path, nil)
		require.NoError(t, err)
		defer func() { assert.NoError(t, db.Close()) }()

		var calls atomic.Int64
		work := func(ctx context.Context, input any) error {
			defer runtime.KeepAlive(input)
			calls.Add(1)
			select {
			case <-time.After(2 * time.Second):
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		runtime.GC() // pools keep their values for one more cycle
		before := liveHeap()
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- row.runner(ctx, workload{db, items, concurrency, work}) }()
		for range 12 {
			sleepAndDropStoppedTimers(time.Second / 2)
			synctest.Wait()
			peakMiB = max(peakMiB, (liveHeap()-before)/cost.MiB)
		}
		cancel()
		require.ErrorIs(t, <-ended, context.Canceled)
		require.Positive(t, calls.Load(), "the runner has found no work")
	})
	return peakMiB
}

// sleepAndDropStoppedTimers sleeps in a bubble. Outside of one, the runtime drops stopped timers as soon as they are a
// quarter of all. In a bubble they would stay until their time, and keep finished work in memory. But the runtime looks
// through all timers when one is due that was reset to an earlier time.
func sleepAndDropStoppedTimers(d time.Duration) {
	due := make(chan struct{})
	time.AfterFunc(time.Hour, func() { close(due) }).Reset(d)
	<-due
}

// backlogFiles writes each backlog once, into a database in its folder.
type backlogFiles struct{ folder string }

// copyOf returns the path of a new database with so many items of a backlog.
func (f backlogFiles) copyOf(t *testing.T, b backlog, items int) string {
	t.Helper()
	original := filepath.Join(f.folder, fmt.Sprint(b.name, "-", items))
	if _, err := os.Stat(original); err != nil {
		synctest.Test(t, func(t *testing.T) {
			db, err := sqlite.Open(t.Context(), original, nil)
			require.NoError(t, err)
			for n := range items {
				require.NoError(t, b.add(t.Context(), db, n, items))
			}
			require.NoError(t, db.Close())
		})
	}
	content, err := os.ReadFile(original)
	require.NoError(t, err)
	path := filepath.Join(t.TempDir(), "db")
	require.NoError(t, os.WriteFile(path, content, 0o600))
	return path
}

package flows

import (
	"flag"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var (
	seeds = flag.Uint64("seeds", 500, "how many histories are simulated")
	after = flag.Uint64("after", 0, "leave out the seeds up to this one, to go on with a long run")
	seed  = flag.Uint64("seed", 0, "simulate only this one, and print its turns")
)

// The store logs the unread signals of flows that end without a worker.
func TestMain(m *testing.M) {
	slog.SetDefault(silent)
	m.Run()
}

// No effect happens twice, and each flow ends whole or wholly undone, whatever happens.
func TestSimulation(t *testing.T) {
	if *seed != 0 {
		if wrong, _ := simulate(t, *seed, func(line string) { t.Log(line) }); wrong != "" {
			t.Errorf("seed %d: %s", *seed, wrong)
		}
		return
	}
	started := time.Now()
	var turns atomic.Int64
	t.Run("", func(t *testing.T) {
		cores := uint64(runtime.GOMAXPROCS(0))
		for first := range cores {
			t.Run("", func(share *testing.T) {
				share.Parallel()
				for n := *after + first + 1; n <= *after+*seeds && !t.Failed(); n += cores {
					wrong, made := simulate(share, n, nil)
					turns.Add(int64(made))
					if wrong != "" {
						share.Errorf("seed %d: %s", n, wrong)
					}
				}
			})
		}
	})
	t.Logf("%d histories of flows, from seed %d, with %d turns in %v", *seeds, *after+1, turns.Load(), time.Since(started).Round(time.Millisecond))
}

// A seed gives the same history again, so that a failure can be looked at. The library's pauses are random, so seldom it does not.
func TestSeedIsReproduced(t *testing.T) {
	const most = 10
	for n := range uint64(20) {
		seen := map[string]bool{}
		for {
			var history strings.Builder
			simulate(t, n+1, func(line string) { fmt.Fprintln(&history, line) })
			if seen[history.String()] {
				break
			}
			seen[history.String()] = true
			require.Less(t, len(seen), most, "seed %d gives another history each time", n+1)
		}
	}
}

package flows

import (
	"crypto/sha256"
	"flag"
	"log/slog"
	"os"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/repeatable"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/engine/storeadmin"
)

var (
	seeds = flag.Uint64("seeds", defaultSeeds(), "how many histories are simulated")
	after = flag.Uint64("after", 0, "leave out the seeds up to this one, to go on with a long run")
	seed  = flag.Uint64("seed", 0, "simulate only this one, and print its turns")
)

func defaultSeeds() uint64 {
	if tier.IsThorough() {
		return 3000
	}
	return 400
}

// The store logs the unread signals of flows that end without a worker.
func TestMain(m *testing.M) {
	slog.SetDefault(silent)
	os.Exit(repeatable.Main(m))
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

// A seed gives the same turns and the same export again, so that a failure can be looked at.
func TestSeedIsReproduced(t *testing.T) {
	var first []uint64
	for n := range uint64(20) {
		first = append(first, n+1)
	}
	repeatable.Check(t, first, func(seed uint64, show func(string)) { simulate(t, seed, show) })
}

// showExport ends the printed turns with a digest of all that is stored.
func (w *world) showExport() {
	if w.print == nil {
		return
	}
	digest := sha256.New()
	err := storeadmin.Export(w.ctx, w.db.Store, digest)
	w.show("the export has the digest %x (error: %v)", digest.Sum(nil), err)
}

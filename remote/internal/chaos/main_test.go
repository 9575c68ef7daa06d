//go:build unix

package chaos

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/remote/internal/cluster"
)

var seedFlag = flag.Uint64("seed", 0, "the seed that chooses the faults, or 0 for a new one")

func TestMain(m *testing.M) {
	if plan := os.Getenv(workerVariable); plan != "" {
		fmt.Fprintln(os.Stderr, runWorker(plan))
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// A scenario fails its test if a guarantee is broken. It returns an error for a result that a stalled machine can cause too, such as
// a job that dies once more. Then it runs again, and only fails if that happens each time.
type scenario func(t *testing.T, c *system) error

const tries = 3

func TestChaos(t *testing.T) {
	program := cluster.BuildServer(t)
	seed := cmp.Or(*seedFlag, rand.Uint64())
	t.Logf("to choose the same faults again: -seed=%d", seed)
	scenarios := map[string]scenario{
		"each_effect_exists_once":          eachEffectExistsOnce,
		"deadly_job_spares_its_neighbours": deadlyJobSparesItsNeighbours,
	}
	var running sync.WaitGroup // t.Parallel would run only one for each core
	for _, kind := range processes.Kinds {
		for name, s := range scenarios {
			running.Go(func() {
				t.Run(kind+"/"+name, func(t *testing.T) {
					if kind != "postgres" {
						tier.Thorough(t)
					}
					runScenario(t, s, kind, program, seed)
				})
			})
		}
	}
	running.Wait()
}

func runScenario(t *testing.T, s scenario, kind, program string, seed uint64) {
	var err error
	for range tries {
		processes.AtPlace(t, kind, func(t *testing.T, at processes.Place) {
			c := &system{Cluster: cluster.New(t, program, at), t: t, seed: seed, balancer: startBalancer(seed)}
			defer c.stop()
			for i := range c.Servers {
				c.startServer(i)
			}
			err = s(t, c)
		})
		if err == nil || t.Failed() {
			return
		}
		t.Logf("the machine may have stalled: %v", err)
	}
	t.Errorf("%d tries have failed, the last with: %v", tries, err)
}

package engine_test

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type transactionCounter struct {
	driver.Driver
	transactions atomic.Int64
}

func (c *transactionCounter) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	c.transactions.Add(1)
	return c.Driver.Transact(ctx, body)
}

func TestRequestsOfABurstShareACommit(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // so a yield lets each other goroutine run
	const requests = 8
	for name, announced := range map[string]int{"all come": requests, "one stays away": requests + 1} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				counter := &transactionCounter{Driver: engine.DriverOf(memory.New().Store)}
				db := engine.New(counter, engine.Options{BusyTimeout: time.Minute})
				job := occurrence.Define[int]("job", occurrence.JobOptions{})
				_, err := job.RecordAll(t.Context(), db, make([]int, requests), nil)
				require.NoError(t, err)
				claimed, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{
					Worker: "w", Max: requests, Definitions: map[string]occurrence.Definition{"job": {LiveLeases: requests}},
				})
				require.NoError(t, err)
				require.Len(t, claimed, requests)
				counter.transactions.Store(0)

				burst := runner.NewBurst(announced)
				var running sync.WaitGroup
				for i := range requests {
					running.Go(func() {
						for range 20 * i {
							runtime.Gosched()
						}
						_, err := db.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Lease: claimed[i].Lease, Burst: burst})
						assert.NoError(t, err)
					})
				}
				running.Wait()
				assert.EqualValues(t, 1, counter.transactions.Load())
			})
		})
	}
}

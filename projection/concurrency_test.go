package projection_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// overlapCounter counts the transactions that would be open together on a database server.
type overlapCounter struct {
	*memory.Store
	mu         sync.Mutex
	open, peak int
}

func (c *overlapCounter) add(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.open += n
	c.peak = max(c.peak, c.open)
}

func (c *overlapCounter) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	c.add(1)
	defer c.add(-1)
	time.Sleep(300 * time.Millisecond)
	return c.Store.InTx(ctx, body)
}

func TestTxProjectionRunsOneTransactionAtATimeByDefault(t *testing.T) {
	const owners = 20
	for _, concurrency := range []int{0, 4} {
		synctest.Test(t, func(t *testing.T) {
			db := &overlapCounter{Store: memory.New()}
			for i := range owners {
				commit(t, db.Store, fmt.Sprint(i), 0, "x")
			}
			applied := 0
			apply := func(_ context.Context, _ *memory.Tx, owner string, _ []durable.Record) error {
				if owner == "0" {
					return errors.New("broken")
				}
				applied++
				return nil
			}
			options := silently
			options.Concurrency = concurrency
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			require.ErrorIs(t, projection.NewTx(db, "count", apply, options).Run(ctx), context.DeadlineExceeded)
			assert.Equal(t, owners-1, applied, "the failing owner stops no other")
			assert.Equal(t, concurrency == 0, db.peak == 1, "%d transactions at once", db.peak)
		})
	}
}

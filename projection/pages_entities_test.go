package projection_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func entityOf(_ string, r durable.Record) (*proof.Fact, error) {
	return &proof.Fact{Type: proof.Create, EntityID: fmt.Sprint(r.Position), Value: string(r.Payload.Bytes)}, nil
}

func assertEntities(t *testing.T, db projection.Store, want map[string]int) {
	t.Helper()
	for owner, count := range want {
		c, err := projection.Read(t.Context(), db, "entities", owner)
		require.NoError(t, err)
		assert.Len(t, c.Entries, max(count, 0), owner)
	}
}

func TestHangingFactsStopNoOtherOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		want := seed(t, db, "a", 300, 1, "")
		resume := make(chan struct{})
		var calls atomic.Int64
		p := projection.New(db, "entities", func(owner string, r durable.Record) (*proof.Fact, error) {
			if calls.Add(1); owner == "a5" {
				<-resume
			}
			return entityOf(owner, r)
		}, silently)
		runInBackground(t, p)
		time.Sleep(time.Second)
		want["a5"] = 0
		assertEntities(t, db, want)

		close(resume)
		require.NoError(t, p.WaitCaughtUp(t.Context()))
		want["a5"] = 1
		assertEntities(t, db, want)
		assert.EqualValues(t, 300, calls.Load(), "the delivery takes the result of the page")
	})
}

func TestPageLeavesOutAnOwnerThatIsBeingDelivered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commit(t, db, "slow", 0, "") // a lone owner gets a delivery, and no page
		resume := make(chan struct{})
		var calls atomic.Int64
		p := projection.New(db, "entities", func(owner string, r durable.Record) (*proof.Fact, error) {
			if owner == "slow" {
				calls.Add(1)
				<-resume
			}
			return entityOf(owner, r)
		}, silently)
		runInBackground(t, p)
		synctest.Wait()
		assert.EqualValues(t, 1, calls.Load())

		var want map[string]int
		assert.NoError(t, db.InTx(t.Context(), func(_ context.Context, tx *memory.Tx) error {
			commit(t, tx, "slow", 1, "")
			want = seed(t, tx, "a", 3, 1, "")
			return nil
		}))
		time.Sleep(time.Second)
		assertEntities(t, db, want)
		assert.EqualValues(t, 1, calls.Load(), "the function runs twice at once for one owner")

		close(resume)
		require.NoError(t, p.WaitCaughtUp(t.Context()))
		assertEntities(t, db, map[string]int{"slow": 2})
	})
}

// The times are those of the bubble's clock.
func TestSlowFactsKeepTheirConcurrency(t *testing.T) {
	const owners = 400
	for _, concurrency := range []int{1, 4, 16} {
		for _, delay := range []time.Duration{time.Millisecond, 30 * time.Millisecond, 300 * time.Millisecond} {
			inBubble(t, fmt.Sprint(concurrency, " times ", delay), func(t *testing.T) {
				db := memory.New()
				want := seed(t, db, "a", owners, 1, "")
				var running atomic.Int64
				began := time.Now()
				require.NoError(t, projection.New(db, "entities", func(owner string, r durable.Record) (*proof.Fact, error) {
					assert.LessOrEqual(t, running.Add(1), int64(concurrency))
					defer running.Add(-1)
					time.Sleep(delay)
					return entityOf(owner, r)
				}, projection.Options{Concurrency: concurrency}).CatchUp(t.Context()))
				assert.InEpsilon(t, owners*delay/time.Duration(concurrency), time.Since(began), 0.1)
				assertEntities(t, db, want)
			})
		}
	}
}

func TestPageLeavesLargeCheckpointsToDeliveries(t *testing.T) {
	db := memory.New()
	want := seed(t, db, "a", 3, 2, string(make([]byte, 9<<10)))
	p := projection.New(db, "entities", entityOf, silently)
	require.NoError(t, p.CatchUp(t.Context()))
	for owner := range want {
		progress, err := db.ReadProgress(t.Context(), projection.ReadProgress{Projection: "entities", Owner: owner, SkipPages: true})
		require.NoError(t, err)
		assert.True(t, progress.Paged)
		commit(t, db, owner, 2, "")
		want[owner]++
	}
	require.NoError(t, p.CatchUp(t.Context()))
	assertEntities(t, db, want)
}

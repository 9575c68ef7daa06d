package mongo_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// After a wrong assumption, the handler's next request that reads fails.
func TestPanicAfterAWrongAssumptionDoesNotCount(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	s := made(t, nil, nil)
	warmUp(t, s)
	requireStrings(t, s)
	runs := 0
	body := func(ctx context.Context, tx *mongo.Tx) error {
		runs++
		_ = tx.Record(ctx, "ship", "new", 1)
		if _, err := tx.ReadAnswer(ctx, "h", "1"); err != nil {
			panic(err)
		}
		return nil
	}
	require.NotPanics(t, func() { assert.NoError(t, s.InTx(t.Context(), body)) })
	assert.Equal(t, 2, runs)
}

// Only a read would correct the cache, and the second run makes none if it skips its record.
func TestChangedKindRepeatsOnlyOneHandler(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	s := made(t, nil, nil)
	warmUp(t, s)
	requireStrings(t, s)
	for _, wantedRuns := range []int{2, 1} {
		runs := 0
		require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) error {
			if runs++; runs > 1 {
				return nil
			}
			return tx.Record(ctx, "ship", "new", "text")
		}))
		assert.Equal(t, wantedRuns, runs)
	}
}

// The failed write ends the transaction, so nobody can check what the job has assumed.
func TestViolationAfterADeferredJobRunsOnce(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	s := made(t, withoutNotices, nil)
	own := ownCollection(t, s.Database())
	warmUp(t, s)
	for _, readsAfterwards := range []bool{false, true} {
		runs := 0
		err := s.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) error {
			runs++
			require.NoError(t, typedJob(ctx, tx, ""))
			_, violation := own.InsertMany(ctx, []bson.M{{"_id": 1}, {"_id": 1}})
			if readsAfterwards {
				_, _ = tx.ReadAnswer(ctx, "h", "1")
			}
			return violation
		})
		assert.True(t, driver.IsDuplicateKeyError(err), err)
		assert.Equal(t, 1, runs)
	}
}

// A late reply sets a process's idea of the server's time back. So outside a handler, a job's number must come from a read.
func TestJobsOfTwoProcessesKeepTheirOrder(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	late := made(t, nil, func(o *options.ClientOptions) {
		o.SetMonitor(&event.CommandMonitor{Succeeded: func(_ context.Context, e *event.CommandSucceededEvent) {
			if e.CommandName == "hello" {
				time.Sleep(200 * time.Millisecond)
			}
		}})
	})
	prompt, err := mongo.Open(t.Context(), server(t), &mongo.Options{Database: late.Database().Name(), BusyTimeout: patience})
	require.NoError(t, err)
	defer func() { assert.NoError(t, prompt.Close()) }()
	const jobs = 12
	for i := range jobs {
		s := []*mongo.Store{prompt, late}[i%2]
		require.NoError(t, errorOf(shipping.Record(t.Context(), s, i, nil)))
	}
	waiting := waitingJobs(t, prompt)
	require.Len(t, waiting, jobs)
	for i, job := range waiting {
		assert.Equal(t, strconv.Itoa(i), string(job.Payload))
	}
}

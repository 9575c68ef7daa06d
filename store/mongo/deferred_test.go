package mongo_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
)

// After a wrong assumption, the handler's next request that reads fails.
func TestPanicAfterAWrongAssumptionDoesNotCount(t *testing.T) {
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

// A repeater sends each request twice, as a wrapper does after an unknown outcome.
type repeater struct {
	*mongo.Store
	second []occurrence.Recorded
}

func (r *repeater) RecordOccurrences(ctx context.Context, req occurrence.RecordOccurrences) (_ []occurrence.Recorded, err error) {
	if _, err := r.Store.RecordOccurrences(ctx, req); err != nil {
		return nil, err
	}
	r.second, err = r.Store.RecordOccurrences(ctx, req)
	return r.second, err
}

// Outside a transaction, a job without an id is inserted without a read.
func TestLoneRecordGetsTheVerdictOfARead(t *testing.T) {
	t.Parallel()
	warmStore := func(t *testing.T) *mongo.Store {
		s := made(t, nil, nil)
		for range warmUps {
			require.NoError(t, errorOf(shipping.Record(t.Context(), s, 1, nil)))
		}
		return s
	}
	t.Run("a new revision", func(t *testing.T) {
		s := warmStore(t)
		requireStrings(t, s)
		assert.ErrorIs(t, errorOf(shipping.Record(t.Context(), s, 1, nil)), countersign.ErrRefused)
		assert.Len(t, waitingJobs(t, s), warmUps)
	})
	t.Run("the queue is gone", func(t *testing.T) {
		s := warmStore(t)
		require.NoError(t, errorOf(rowsOf(s).DeleteMany(t.Context(), inTable("queues"))))
		require.NoError(t, errorOf(shipping.Record(t.Context(), s, 1, nil)))
		assert.Len(t, waitingJobs(t, s), 1)
	})
	t.Run("a repeated request", func(t *testing.T) {
		s := warmStore(t)
		wrapper := &repeater{Store: s}
		require.NoError(t, errorOf(shipping.Record(t.Context(), wrapper, 1, nil)))
		assert.True(t, wrapper.second[0].AlreadyRecorded)
		assert.Len(t, waitingJobs(t, s), warmUps+1)
	})
}

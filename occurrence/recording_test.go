package occurrence_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/sqlitetemplate"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const insertNewJob = `INSERT INTO countersign_new_jobs (kind, payload) VALUES ('count', ?)`

func openWithNewJob(t *testing.T) *sqlite.Store {
	t.Helper()
	db, err := sqlite.Open(t.Context(), sqlitetemplate.NewFile(t), nil)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	_, err = db.DB().ExecContext(t.Context(), insertNewJob, 1)
	require.NoError(t, err)
	return db
}

func TestWorkerWithoutHandlersTakesNewJobs(t *testing.T) {
	db := openWithNewJob(t)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error)
	go func() {
		ended <- occurrence.NewWorker(db, countersign.Scope{}, occurrence.WorkerOptions{TakeNewJobs: true}).Run(ctx)
	}()

	claimed, err := db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Worker: "other", Wait: time.Minute})
	require.NoError(t, err)
	require.Len(t, claimed, 1)
	assert.Equal(t, 1, claimed[0].Attempt, "the first worker claims nothing")
	stop()
	require.ErrorIs(t, <-ended, context.Canceled)
}

func TestRunDueHandlesRowsThatHandlersInsert(t *testing.T) {
	db := openWithNewJob(t)
	worker := occurrence.NewWorker(db, countersign.Scope{}, occurrence.WorkerOptions{TakeNewJobs: true})
	var counted []int
	occurrence.Handle(worker, "count", func(ctx context.Context, n int, _ occurrence.Claimed) error {
		counted = append(counted, n)
		if n == 3 {
			return nil
		}
		_, err := db.DB().ExecContext(ctx, insertNewJob, n+1)
		return err
	})

	_, err := worker.RunDue(t.Context())
	require.NoError(t, err)
	assert.Equal(t, []int{1, 2, 3}, counted)
}

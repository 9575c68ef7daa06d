package sqlite_test

import (
	"context"
	"database/sql"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// lockFile takes the write lock, as another process would.
func lockFile(t *testing.T, path string) (unlock func()) {
	t.Helper()
	rival, err := callersDB(t, path).Conn(t.Context())
	require.NoError(t, err)
	_, err = rival.ExecContext(t.Context(), "BEGIN IMMEDIATE")
	require.NoError(t, err)
	return func() {
		_, err := rival.ExecContext(t.Context(), "ROLLBACK")
		assert.NoError(t, err)
		assert.NoError(t, rival.Close())
	}
}

func TestProcessStartsWhileAnotherOneWrites(t *testing.T) {
	tier.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		path := made(t)
		unlock := lockFile(t, path)
		began := time.Now()
		opened, err := sqlite.Open(t.Context(), path, nil)
		require.NoError(t, err)
		db := callersDB(t, path)
		require.NoError(t, sqlite.Migrate(t.Context(), db, nil))
		onHandle, err := sqlite.New(t.Context(), db, nil)
		require.NoError(t, err)
		assert.Zero(t, time.Since(began))

		_, err = sqlite.Open(t.Context(), path, &sqlite.Options{Prefix: "other_"})
		require.ErrorAs(t, err, new(*store.BusyError), "new tables need the lock")

		time.AfterFunc(time.Second, unlock)
		_, err = opened.CommitOwner(t.Context(), commitTo("a", 1))
		assert.NoError(t, err, "writes still wait")
		assert.NoError(t, opened.Close())
		assert.NoError(t, onHandle.Close())
	})
}

// Otherwise a runner would take a new lease for one that has ended, and give it back.
func TestWaitForTheLockIsNoPartOfALease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lease, wait = time.Second, 3 * time.Second
		path := made(t) // its owner has an effect
		s, err := sqlite.Open(t.Context(), path, nil)
		require.NoError(t, err)
		defer func() { assert.NoError(t, s.Close()) }()
		_, err = occurrence.Define[int]("mail", occurrence.JobOptions{}).Record(t.Context(), s, 1, nil)
		require.NoError(t, err)
		require.NoError(t, relay.Send(t.Context(), s, relay.Message{Kind: "placed", Key: "k", Payload: []byte("1")}))

		time.AfterFunc(wait, lockFile(t, path))
		jobs, err := s.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w", Lease: lease})
		require.NoError(t, err)
		require.Len(t, jobs, 1)
		assert.Zero(t, time.Since(jobs[0].AskedAt))

		time.AfterFunc(wait, lockFile(t, path))
		effects, err := s.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Lease: lease})
		require.NoError(t, err)
		require.NotEmpty(t, effects)
		assert.Zero(t, time.Since(effects[0].AskedAt))
	})
}

func TestHiddenLockTimeoutPostponesTheJob(t *testing.T) {
	path := made(t)
	s, err := sqlite.Open(t.Context(), path, nil)
	require.NoError(t, err)
	defer func() { assert.NoError(t, s.Close()) }()
	impatient, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	defer func() { assert.NoError(t, impatient.Close()) }()

	invoice := occurrence.Define[int]("invoice", occurrence.JobOptions{Attempts: 1})
	worker := occurrence.NewWorker(s, countersign.DefaultScope(), occurrence.WorkerOptions{})
	worker.Handle("invoice", func(ctx context.Context, _ occurrence.Claimed) error {
		defer lockFile(t, path)()
		tx, err := impatient.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		assert.ErrorAs(t, s.Tx(tx).Record(ctx, "mail", "1", 1), new(*store.BusyError))
		_, err = tx.ExecContext(ctx, "CREATE TABLE invoices (n)")
		return err
	})
	_, err = invoice.Record(t.Context(), s, 1, nil)
	require.NoError(t, err)
	handled, err := worker.RunDue(t.Context())
	require.NoError(t, err)
	assert.Empty(t, handled.Failed)
	assert.NotEmpty(t, handled.Postponed)
}

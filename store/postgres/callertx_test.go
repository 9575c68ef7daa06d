package postgres_test

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func beginOnSQL(db *sql.DB, level sql.IsolationLevel) beginner {
	return func(ctx context.Context, s *postgres.Store) (*postgres.Tx, func() error, func() error, error) {
		tx, err := db.BeginTx(ctx, &sql.TxOptions{Isolation: level})
		if err != nil {
			return nil, nil, nil, err
		}
		return s.TxSQL(tx), tx.Commit, tx.Rollback, nil
	}
}

// inCallersTx calls body in a transaction that it begins and commits.
func inCallersTx(t *testing.T, s *postgres.Store, begin beginner, body func(*postgres.Tx) error) error {
	t.Helper()
	tx, commit, rollback, err := begin(t.Context(), s)
	require.NoError(t, err)
	defer func() { _ = rollback() }()
	if err := body(tx); err != nil {
		return err
	}
	if err := commit(); err != nil {
		return err
	}
	tx.Committed()
	return nil
}

// bench/README.md lists these numbers.
func TestRoundTripsOfAJobInACallersTransaction(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s := openCounted(t, suiteDatabase(t, serverDSN(t)), "")
	own, wrapped := postgres.OpenDB(s.Pool()), withoutIdle(wrappingConnector{postgres.Connector(s.Pool())})
	other := stdlib.OpenDBFromPool(s.Pool())
	defer func() { assert.NoError(t, errors.Join(own.Close(), wrapped.Close(), other.Close())) }()
	for handle, tt := range map[string]struct {
		begin beginner
		want  int
	}{
		"pgx":          {beginPgx, 1},
		"serializable": {beginAt("serializable"), 1},
		"OpenDB":       {beginOnSQL(own, sql.LevelDefault), 1},
		"wrapped":      {beginOnSQL(wrapped, sql.LevelDefault), 1},
		"stdlib":       {beginOnSQL(other, sql.LevelDefault), 4},
	} {
		for job, ship := range shippers {
			const beginAndCommit = 2
			assert.Equal(t, beginAndCommit+tt.want, s.roundTrips(t, func(n int) error {
				return inCallersTx(t, s.Store, tt.begin, func(tx *postgres.Tx) error { return ship(t.Context(), tx, rand.Text(), n) })
			}), "%s, %s", handle, job)
		}
	}
}

// The caller does not call Committed, so only the transaction itself can notify.
func TestTriedInsertOfACallerNotifiesOnlyOfANewJob(t *testing.T) {
	parallel(t)
	s := openApplication(t, suiteDatabase(t, serverDSN(t)), postgres.Options{BusyTimeout: patience}).Store
	channel := postgres.Channel("countersign")
	ship := func(id string) {
		tx, commit, _, err := beginPgx(t.Context(), s)
		require.NoError(t, err)
		require.NoError(t, errors.Join(shipWithID(t.Context(), tx, id, 0), commit()))
	}
	for range 3 { // these fill the caches
		ship("old")
	}
	listener, err := connectAdmin(t.Context(), dsnOf(s))
	require.NoError(t, err)
	defer listener.Close(t.Context())
	require.NoError(t, errorOf(listener.Exec(t.Context(), `LISTEN "`+channel+`"`)))
	notices := func() (n int) {
		require.NoError(t, errorOf(listener.Exec(t.Context(), "SELECT pg_notify($1, 'end')", channel)))
		for ; ; n++ {
			got, err := listener.WaitForNotification(t.Context())
			require.NoError(t, err)
			if got.Payload == "end" {
				return n
			}
		}
	}
	ship("old")
	assert.Zero(t, notices())
	ship("new")
	assert.Equal(t, 1, notices())
}

func TestTriedInsertAfterACallersRollbackIsUndone(t *testing.T) {
	parallel(t)
	s := openDeferring(t, suiteDatabase(t, serverDSN(t)))
	require.NoError(t, inCallersTx(t, s.Store, beginPgx, func(tx *postgres.Tx) error {
		require.NoError(t, shipWithoutID(t.Context(), tx, "", 1))
		require.NoError(t, errorOf(tx.PGX.Exec(t.Context(), "ROLLBACK AND CHAIN")))
		assert.ErrorIs(t, shipWithoutID(t.Context(), tx, "", 2), store.ErrTxDone)
		return nil
	}))
	assert.Empty(t, s.newJobs(t))
}

func TestCallerGoesOnAfterATriedInsertHasTimedOut(t *testing.T) {
	parallel(t)
	s := openDeferring(t, suiteDatabase(t, serverDSN(t)))
	db := postgres.OpenDB(s.Pool())
	defer db.Close()
	require.NoError(t, inCallersTx(t, s.Store, beginPgx, func(holder *postgres.Tx) error {
		require.NoError(t, shipWithID(t.Context(), holder, "held", 1))
		own, err := db.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		require.NoError(t, errorOf(own.ExecContext(t.Context(), "SET LOCAL lock_timeout = 20")))
		tx := s.TxSQL(own)
		assert.ErrorAs(t, shipWithID(t.Context(), tx, "held", 1), new(*store.BusyError))
		require.NoError(t, errorOf(own.ExecContext(t.Context(), "SET LOCAL lock_timeout = 0")))
		return errors.Join(errorOf(shipping.Record(t.Context(), tx, 2, &occurrence.RecordOptions{ID: "free"})), own.Commit())
	}))
	assert.Len(t, s.newJobs(t), 2)
}

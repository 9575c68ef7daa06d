package postgres_test

import (
	"context"
	"errors"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An application that uses database/sql gets a *sql.Tx, and the same promises.
func TestOnceOnSQL(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s, err := postgres.Open(t.Context(), migratedDatabase(t, serverDSN(t)), &postgres.Options{BusyTimeout: patience})
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	app := stdlib.OpenDBFromPool(s.Pool())
	defer func() { require.NoError(t, app.Close()) }()
	_, err = app.ExecContext(t.Context(), "CREATE TABLE sales (n int)")
	require.NoError(t, err)
	defer func() { _, _ = app.Exec("DROP TABLE sales") }()
	db := s.OnSQL(app)
	runs := 0
	sell := func(answer string, fails error) func(context.Context, *postgres.SQLTx) (string, error) {
		return func(ctx context.Context, tx *postgres.SQLTx) (string, error) {
			runs++
			_, err := tx.SQL.ExecContext(ctx, "INSERT INTO sales VALUES (1)")
			return answer, errors.Join(err, fails)
		}
	}
	m := once.Message{Handler: "sell", ID: "1"}
	_, err = once.Do(t.Context(), db, m, sell("lost", errors.New("mine")))
	require.ErrorIs(t, err, countersign.ErrRetryable)
	for range 2 {
		answer, err := once.Do(t.Context(), db, m, sell("first", nil))
		require.NoError(t, err)
		assert.Equal(t, "first", answer)
	}
	var sales int
	require.NoError(t, app.QueryRowContext(t.Context(), "SELECT count(*) FROM sales").Scan(&sales))
	assert.Equal(t, 1, sales)
	assert.Equal(t, 2, runs)

	err = db.InTx(t.Context(), func(ctx context.Context, tx *postgres.SQLTx) error {
		_, err := tx.SQL.ExecContext(ctx, "INSERT INTO nowhere VALUES (1)")
		require.Error(t, err)
		return nil // and goes on
	})
	require.ErrorIs(t, err, countersign.ErrRetryable)
	err = db.InTx(t.Context(), func(_ context.Context, tx *postgres.SQLTx) error { return tx.SQL.Commit() })
	require.ErrorIs(t, err, store.ErrTxDone)
	require.ErrorIs(t, s.OnSQL(nil).InTx(t.Context(), func(context.Context, *postgres.SQLTx) error { return nil }), countersign.ErrMalformed)

	// A conflict with another transaction is repeated.
	attempts := 0
	err = db.InTx(t.Context(), func(ctx context.Context, tx *postgres.SQLTx) error {
		if attempts++; attempts == 1 {
			_, err := tx.SQL.ExecContext(ctx, "DO $$ BEGIN RAISE EXCEPTION 'again' USING ERRCODE = '40001'; END $$")
			return err
		}
		return nil
	})
	require.NoError(t, err)
	assert.Equal(t, 2, attempts)
}

var _ once.Database[*postgres.SQLTx] = postgres.SQLStore{}

func TestOnSQLRefusesAnotherDatabase(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	own := openApplication(t, migratedDatabase(t, serverDSN(t)), postgres.Options{BusyTimeout: patience})
	other := openApplication(t, migratedDatabase(t, serverDSN(t)), postgres.Options{BusyTimeout: patience})
	runs := 0
	body := func(context.Context, *postgres.SQLTx) error {
		runs++
		return nil
	}
	require.NoError(t, own.OnSQL(own.db).InTx(t.Context(), body))
	require.NoError(t, other.OnSQL(other.db).InTx(t.Context(), body))
	for range 2 {
		err := own.OnSQL(other.db).InTx(t.Context(), body)
		assert.ErrorAs(t, err, new(*countersign.MalformedError))
		assert.ErrorContains(t, err, "another database")
	}
	assert.Equal(t, 2, runs)
}

func TestAnyWithTransactionsOnSQL(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s, err := postgres.Open(t.Context(), migratedDatabase(t, serverDSN(t)), &postgres.Options{BusyTimeout: patience})
	require.NoError(t, err)
	app := stdlib.OpenDBFromPool(s.Pool())
	db, err := store.AnyWith(s, s.OnSQL(app))
	require.NoError(t, err)
	defer func() { require.NoError(t, errors.Join(app.Close(), db.Close())) }()

	ship := occurrence.Define[int]("ship", occurrence.JobOptions{})
	_, err = once.Do(t.Context(), db, once.Message{Handler: "sell", ID: "1"}, func(ctx context.Context, tx store.Tx) (bool, error) {
		assert.IsType(t, &postgres.SQLTx{}, tx)
		_, err := ship.Record(ctx, tx, 1, &occurrence.RecordOptions{ID: "1"})
		return true, err
	})
	require.NoError(t, err)

	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	occurrence.HandleTx(ship, worker, db, func(ctx context.Context, tx store.Tx, _ int, _ occurrence.Claimed) error {
		_, err := tx.(*postgres.SQLTx).SQL.ExecContext(ctx, "SELECT 1")
		return err
	})
	_, err = worker.RunDue(t.Context())
	require.NoError(t, err)
	job, err := ship.Ref("1").Read(t.Context(), db)
	require.NoError(t, err)
	assert.Equal(t, occurrence.Completed, job.State)
}

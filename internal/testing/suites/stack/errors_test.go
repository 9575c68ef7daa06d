package stack_test

import (
	"context"
	"database/sql"
	"errors"
	"path"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/storetest/netfault"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const insertOrder = "INSERT INTO orders VALUES ('a')"

func exec(ctx context.Context, tx *sql.Tx, statements ...string) error {
	for _, statement := range statements {
		if _, err := tx.ExecContext(ctx, statement); err != nil {
			return err
		}
	}
	return nil
}

// A mishap happens in the first run of a body, after its insert.
type mishap struct {
	happen func(context.Context, *postgres.SQLTx) error
	want   error // nil: the body runs again, and commits
}

func sending(statements ...string) func(context.Context, *postgres.SQLTx) error {
	return func(ctx context.Context, tx *postgres.SQLTx) error { return exec(ctx, tx.SQL, statements...) }
}

func classifying(statement string) func(context.Context, *postgres.SQLTx) error {
	return func(ctx context.Context, tx *postgres.SQLTx) error {
		return postgres.Classify(exec(ctx, tx.SQL, statement))
	}
}

func ignoring(statement string) func(context.Context, *postgres.SQLTx) error {
	return func(ctx context.Context, tx *postgres.SQLTx) error {
		_ = exec(ctx, tx.SQL, statement)
		return nil
	}
}

const terminate = "SELECT pg_terminate_backend(pg_backend_pid())"

var mishaps = map[string]mishap{
	"serialization failure": {happen: sending("DO $$ BEGIN RAISE serialization_failure; END $$")},
	"lost connection":       {happen: sending(terminate)},
	"lost connection, noticed by the store": {happen: func(ctx context.Context, tx *postgres.SQLTx) error {
		_ = exec(ctx, tx.SQL, terminate)
		return tx.Record(ctx, "ship", "1", 1)
	}},
	"lost connection, ignored": {happen: ignoring(terminate)},
	"unique violation":         {classifying(insertOrder), countersign.ErrRefused},
	"missing table":            {classifying("SELECT FROM nowhere"), countersign.ErrRetryable},
	"lock timeout":             {classifying("DO $$ BEGIN RAISE lock_not_available; END $$"), countersign.ErrRetryable},
	"deferred constraint":      {sending("CREATE TEMP TABLE later (id int UNIQUE INITIALLY DEFERRED)", "INSERT INTO later VALUES (1), (1)"), countersign.ErrRefused},
	"ignored error":            {ignoring(insertOrder), countersign.ErrRetryable},
	"COMMIT":                   {sending("COMMIT"), store.ErrTxDone},
	"ignored COMMIT":           {ignoring("COMMIT"), store.ErrTxDone},
	"ROLLBACK":                 {sending("ROLLBACK"), store.ErrTxDone},
	"ROLLBACK AND CHAIN":       {sending("ROLLBACK AND CHAIN", insertOrder), store.ErrTxDone},
	"Commit":                   {func(_ context.Context, tx *postgres.SQLTx) error { return tx.SQL.Commit() }, store.ErrTxDone},
	"Rollback":                 {func(_ context.Context, tx *postgres.SQLTx) error { return tx.SQL.Rollback() }, store.ErrTxDone},
	"request after ROLLBACK": {func(ctx context.Context, tx *postgres.SQLTx) error {
		return errors.Join(exec(ctx, tx.SQL, "ROLLBACK"), tx.Record(ctx, "ship", "1", 1))
	}, store.ErrTxDone},
	"open rows": {func(ctx context.Context, tx *postgres.SQLTx) error {
		_, err := tx.SQL.QueryContext(ctx, "SELECT generate_series(1, 3)")
		return err
	}, countersign.ErrRefused},
}

func TestDriversHaveTheSameErrors(t *testing.T) {
	onEachDriver(t, func(t *testing.T, open opener) {
		s := newShop(t, open, postgres.Options{})
		for name, m := range mishaps {
			runs := 0
			err := s.db.OnSQL(s.handle).InTx(t.Context(), func(ctx context.Context, tx *postgres.SQLTx) error {
				runs++
				if err := exec(ctx, tx.SQL, insertOrder); err != nil || runs > 1 {
					return err
				}
				return m.happen(ctx, tx)
			})
			assert.ErrorIs(t, err, m.want, name)
			assert.Equal(t, m.want == nil, runs > 1, "%s: runs again", name)
			assert.Equal(t, m.want == nil, s.takeOrders(t) == 1, "%s: has its row", name)
		}
		var jobs int
		require.NoError(t, s.handle.QueryRowContext(t.Context(), "SELECT count(*) FROM occurrences").Scan(&jobs))
		assert.Zero(t, jobs)

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		assert.ErrorIs(t, s.db.OnSQL(s.handle).InTx(ctx, func(ctx context.Context, tx *postgres.SQLTx) error {
			defer cancel()
			return exec(ctx, tx.SQL, insertOrder)
		}), context.Canceled)
		assert.Zero(t, s.takeOrders(t))
	})
}

func TestDriversReportAnUnknownOutcome(t *testing.T) {
	onEachDriver(t, func(t *testing.T, open opener) {
		s := newShop(t, open, postgres.Options{})
		dsn := urlOf(t, s.at)
		proxy, err := netfault.Listen(dsn.Host)
		require.NoError(t, err)
		defer proxy.Close()
		dsn.Host = proxy.Addr()
		if path.Base(t.Name()) == "OpenDB" { // there COMMIT is part of a batch, and its text would be sent ahead to be prepared
			dsn.RawQuery += "&default_query_exec_mode=exec"
		}
		runs := 0
		err = s.db.OnSQL(openHandle(t, open, dsn)).InTx(t.Context(), func(ctx context.Context, tx *postgres.SQLTx) error {
			runs++
			proxy.LoseReply([]byte("commit\x00"))
			proxy.LoseReply([]byte("COMMIT\x00"))
			return exec(ctx, tx.SQL, insertOrder)
		})
		assert.ErrorIs(t, err, countersign.ErrUnknownOutcome)
		assert.Equal(t, 1, runs)
		assert.Equal(t, 1, s.takeOrders(t))
	})
}

func TestDriversSetTheIsolationLevel(t *testing.T) {
	onEachDriver(t, func(t *testing.T, open opener) {
		s := newShop(t, open, postgres.Options{Isolation: pgx.RepeatableRead})
		for want, first := range map[string][]string{"repeatable read": nil, "serializable": {"SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"}} {
			var level string
			require.NoError(t, s.db.OnSQL(s.handle).InTx(t.Context(), func(ctx context.Context, tx *postgres.SQLTx) error {
				if err := exec(ctx, tx.SQL, first...); err != nil {
					return err
				}
				return errors.Join(tx.Record(ctx, "ship", want, 1), tx.SQL.QueryRowContext(ctx, "SHOW transaction_isolation").Scan(&level))
			}))
			assert.Equal(t, want, level)
		}
	})
}

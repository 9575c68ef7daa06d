package postgres_test

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOpenDBKeepsNoConnectionOfItsPool(t *testing.T) {
	parallel(t)
	pool := callersPool(t, serverDSN(t))
	db := postgres.OpenDB(pool)
	db.SetMaxIdleConns(10) // as many set-ups of GORM do
	conn, err := db.Conn(t.Context())
	require.NoError(t, err)
	require.NoError(t, conn.Raw(func(c any) error { return c.(interface{ Conn() *pgx.Conn }).Conn().Ping(t.Context()) }))
	require.NoError(t, conn.Close())
	assert.Zero(t, pool.Stat().AcquiredConns())

	require.NoError(t, db.Close())
	assert.NoError(t, pool.Ping(t.Context()))
}

// database/sql connects in the background for a caller that waits for the handle's limit.
func TestOpenDBKeepsNoConnectionWhoseCallerHasLeft(t *testing.T) {
	parallel(t)
	pool := callersPool(t, setting(serverDSN(t), "pool_max_conns", "1"))
	db := postgres.OpenDB(pool)
	defer db.Close()
	db.SetMaxIdleConns(10)
	db.SetMaxOpenConns(1)
	release := exhaust(t, pool)
	arrive := func() (leave func()) {
		ctx, cancel := context.WithCancel(t.Context())
		left := make(chan error)
		go func() { left <- db.PingContext(ctx) }()
		return func() {
			cancel()
			assert.ErrorIs(t, <-left, context.Canceled)
		}
	}
	leaveFirst := arrive()
	backendtest.Await(t, "the wait for the pool", func() bool { return db.Stats().OpenConnections == 1 })
	leaveSecond := arrive()
	backendtest.Await(t, "the wait for the handle", func() bool { return db.Stats().WaitCount == 1 })
	leaveFirst()
	leaveSecond()
	release()
	backendtest.Await(t, "the connection's return", func() bool { return db.Stats().OpenConnections == 0 })
	assert.Zero(t, pool.Stat().AcquiredConns())
}

func TestOpenDBEndsTheSessionOfADiscardedConnection(t *testing.T) {
	parallel(t)
	ctx, dsn := t.Context(), suiteDatabase(t, serverDSN(t))
	other := callersPool(t, dsn)
	db := postgres.OpenDB(callersPool(t, dsn))
	defer db.Close()
	ended, cancel := context.WithCancel(ctx)
	cancel()
	const lock = "SELECT pg_advisory_lock(1)"
	for name, lockAndDiscard := range map[string]func(*sql.Conn) error{
		"late unlock": func(conn *sql.Conn) error {
			require.NoError(t, errorOf(conn.ExecContext(ctx, lock)))
			return errorOf(conn.ExecContext(ended, "SELECT pg_advisory_unlock(1)"))
		},
		"late ping": func(conn *sql.Conn) error {
			require.NoError(t, errorOf(conn.ExecContext(ctx, lock)))
			return conn.PingContext(ended)
		},
		"raw": func(conn *sql.Conn) error {
			return conn.Raw(func(c any) error {
				assert.NoError(t, errorOf(c.(interface{ Conn() *pgx.Conn }).Conn().Exec(ctx, lock)))
				return sqldriver.ErrBadConn
			})
		},
	} {
		conn, err := db.Conn(ctx)
		require.NoError(t, err)
		require.ErrorIs(t, lockAndDiscard(conn), sqldriver.ErrBadConn, name)
		require.NoError(t, errorOf(other.Exec(ctx, "SET LOCAL lock_timeout = '20s'; SELECT pg_advisory_xact_lock(1)")), name)
	}
}

// A driverConnector connects through the driver of a handle, as some logging wrappers do.
type driverConnector struct{ *sql.DB }

func (c driverConnector) Connect(context.Context) (sqldriver.Conn, error) { return c.Driver().Open("") }

func (driverConnector) Close() error { return nil }

func TestOpenDBKeepsTheSessionsThatAreNotDiscarded(t *testing.T) {
	parallel(t)
	pool := callersPool(t, setting(serverDSN(t), "pool_max_conns", "1"))
	own := postgres.OpenDB(pool)
	for _, db := range []*sql.DB{
		withoutIdle(wrappingConnector{postgres.Connector(pool)}), withoutIdle(wrappingConnector{driverConnector{own}}), own,
	} {
		require.NoError(t, db.PingContext(t.Context()))
		require.Error(t, errorOf(db.ExecContext(t.Context(), "SELECT 1 / 0")))
		require.NoError(t, db.QueryRowContext(t.Context(), "SELECT 1").Scan(new(int)))
		require.NoError(t, db.Close())
	}
	require.NoError(t, pool.Ping(t.Context()))
	assert.EqualValues(t, 1, pool.Stat().NewConnsCount())
}

var allModes = []string{"cache_statement", "cache_describe", "describe_exec", "exec", "simple_protocol"}

// onOneConnection runs a test in each of pgx's modes, with a table of its own.
func onOneConnection(t *testing.T, test func(t *testing.T, pool *pgxpool.Pool, db *sql.DB)) {
	for _, mode := range allModes {
		t.Run(mode, func(t *testing.T) {
			pool := callersPool(t, setting(inMode(serverDSN(t), mode), "pool_max_conns", "1"))
			db := postgres.OpenDB(pool)
			defer db.Close()
			require.NoError(t, errorOf(db.ExecContext(t.Context(), "CREATE TEMP TABLE notes (n int, doc jsonb, raw bytea)")))
			test(t, pool, db)
		})
	}
}

func TestPreparedStatementKnowsTheTypesOfItsParameters(t *testing.T) {
	parallel(t)
	onOneConnection(t, func(t *testing.T, _ *pgxpool.Pool, db *sql.DB) {
		insert, err := db.PrepareContext(t.Context(), "INSERT INTO notes VALUES ($1, $2, $3) RETURNING concat_ws('|', n, doc, raw)")
		require.NoError(t, err)
		defer insert.Close()
		for want, args := range map[string][]any{
			`1|{"a": "it's"}|\x005c27`: {1, []byte(`{"a":"it's"}`), []byte("\x00\\'")},
			`-2|{"b": 2}|\x`:           {sql.NullInt64{Int64: -2, Valid: true}, map[string]int{"b": 2}, []byte{}},
			``:                         {sql.NullInt64{}, nil, []byte(nil)},
		} {
			var got string
			require.NoError(t, insert.QueryRowContext(t.Context(), args...).Scan(&got))
			assert.Equal(t, want, got)
			require.NoError(t, errorOf(insert.ExecContext(t.Context(), args...)))
		}
	})
}

func TestPreparedStatementSendsATimeLikeAnyOtherStatement(t *testing.T) {
	parallel(t)
	onOneConnection(t, func(t *testing.T, _ *pgxpool.Pool, db *sql.DB) {
		const text = "SELECT concat_ws('|', $1::timestamp, $2::date)"
		at := time.Date(2026, time.June, 1, 1, 30, 0, 0, time.FixedZone("", 2*60*60))
		query, err := db.PrepareContext(t.Context(), text)
		require.NoError(t, err)
		defer query.Close()
		var want, got string
		require.NoError(t, db.QueryRowContext(t.Context(), text, at, at).Scan(&want))
		require.NoError(t, query.QueryRowContext(t.Context(), at, at).Scan(&got))
		assert.Equal(t, want, got)
	})
}

func TestPreparedStatementFollowsItsTable(t *testing.T) {
	parallel(t)
	onOneConnection(t, func(t *testing.T, pool *pgxpool.Pool, db *sql.DB) {
		ctx := t.Context()
		query, err := db.PrepareContext(ctx, "SELECT * FROM notes LIMIT $1; -- all columns")
		require.NoError(t, err)
		defer query.Close()
		requireColumns := func(query *sql.Stmt, want int) {
			t.Helper()
			rows, err := query.QueryContext(ctx, 1)
			require.NoError(t, err)
			defer rows.Close()
			columns, err := rows.Columns()
			require.NoError(t, err)
			require.Len(t, columns, want)
		}
		requireColumns(query, 3)

		require.NoError(t, errorOf(pool.Exec(ctx, "ALTER TABLE notes ADD a int")))
		requireColumns(query, 4)

		for _, end := range []func(*sql.Tx) error{(*sql.Tx).Rollback, (*sql.Tx).Commit} {
			tx, err := db.BeginTx(ctx, nil)
			require.NoError(t, err)
			defer tx.Rollback()
			inTx := tx.StmtContext(ctx, query)
			requireColumns(inTx, 4)
			require.NoError(t, errorOf(tx.ExecContext(ctx, "SELECT ';'; /* next */ alter table notes add b int")))
			requireColumns(inTx, 5)
			require.NoError(t, end(tx))
		}
		requireColumns(query, 5)
	})
}

func TestOpenDBChecksPreparedStatements(t *testing.T) {
	parallel(t)
	db := postgres.OpenDB(callersPool(t, serverDSN(t)))
	defer db.Close()
	for range 2 {
		require.ErrorAs(t, errorOf(db.PrepareContext(t.Context(), "SELECT FROM nowhere")), new(*pgconn.PgError))
		double, err := db.PrepareContext(t.Context(), "SELECT 2 * $1::int")
		require.NoError(t, err)
		var n int
		require.NoError(t, double.QueryRowContext(t.Context(), 21).Scan(&n))
		assert.Equal(t, 42, n)
		require.ErrorContains(t, errorOf(double.ExecContext(t.Context())), "expected 1 arguments")
		require.NoError(t, double.Close())
	}
}

func TestOpenDBWithoutAPoolIsMalformed(t *testing.T) {
	parallel(t)
	db := postgres.OpenDB(nil)
	defer db.Close()
	require.ErrorAs(t, db.PingContext(t.Context()), new(*countersign.MalformedError))
	s := openUntilEnd(t, migratedDatabase(t, serverDSN(t)))
	err := s.OnSQL(db).InTx(t.Context(), func(context.Context, *postgres.SQLTx) error { return nil })
	require.ErrorAs(t, err, new(*countersign.MalformedError))
}

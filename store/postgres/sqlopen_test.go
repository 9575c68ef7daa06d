package postgres_test

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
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

func TestOpenDBWithoutAPoolIsMalformed(t *testing.T) {
	parallel(t)
	db := postgres.OpenDB(nil)
	defer db.Close()
	require.ErrorAs(t, db.PingContext(t.Context()), new(*countersign.MalformedError))
	s := openUntilEnd(t, migratedDatabase(t, serverDSN(t)))
	err := s.OnSQL(db).InTx(t.Context(), func(context.Context, *postgres.SQLTx) error { return nil })
	require.ErrorAs(t, err, new(*countersign.MalformedError))
}

package postgres_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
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

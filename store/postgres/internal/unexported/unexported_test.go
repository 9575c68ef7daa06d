package unexported

import (
	"database/sql"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/serverenv"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func connect(t *testing.T) *sql.Conn {
	pool, err := pgxpool.New(t.Context(), serverenv.Postgres.Address(t))
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	db := stdlib.OpenDBFromPool(pool)
	t.Cleanup(func() { _ = db.Close() })
	assert.Same(t, pool, Pool(db))
	conn, err := db.Conn(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func TestOpenRowsAreSeen(t *testing.T) {
	tx, err := connect(t).BeginTx(t.Context(), nil)
	require.NoError(t, err)
	defer tx.Rollback()
	assert.Equal(t, "github.com/jackc/pgx/v5/stdlib", DriverPackage(tx))
	hasOpenRows := func() bool {
		has, isKnown := HasOpenRows(tx)
		require.True(t, isKnown)
		return has
	}
	assert.False(t, hasOpenRows())
	rows, err := tx.QueryContext(t.Context(), "SELECT generate_series(1, 3)")
	require.NoError(t, err)
	assert.True(t, hasOpenRows())
	require.NoError(t, rows.Close())
	assert.False(t, hasOpenRows())
}

func TestLocalTransactionSendsNothing(t *testing.T) {
	tx, local := BeginLocally(connect(t), time.Minute)
	require.NotNil(t, local)
	assert.EqualValues(t, 'I', local.conn.PgConn().TxStatus())
	_, err := tx.ExecContext(t.Context(), "BEGIN")
	require.NoError(t, err)
	local.Detach()
	require.NoError(t, tx.Commit())
	assert.EqualValues(t, 'T', local.conn.PgConn().TxStatus())
}

func TestDriverLockIsHeldDuringCalls(t *testing.T) {
	conn := connect(t)
	lock := DriverLock(conn)
	require.NotNil(t, lock)
	require.NoError(t, conn.Raw(func(any) error {
		assert.False(t, lock.TryLock())
		return nil
	}))
}

func TestTracersAreFound(t *testing.T) {
	queries, prepares := Tracers(&pgx.Conn{})
	assert.NotNil(t, queries)
	assert.NotNil(t, prepares)
}

func TestChangedFieldIsLeftAlone(t *testing.T) {
	changed := &struct{ count int32 }{count: 1}
	assert.Same(t, &changed.count, address[int32](changed, "count"))
	assert.Nil(t, address[int64](changed, "count"))
	assert.Nil(t, address[int32](changed, "renamed"))
	assert.Nil(t, address[int32](changed, "count", "inner"))
}

package postgres_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const takeSnapshot = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 'a secret'"

// holdOpen leaves a transaction open on a connection of its own.
func holdOpen(t *testing.T, dsn, statements string) (pid int, end func()) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), setting(dsn, "application_name", "backup"))
	require.NoError(t, err)
	end = func() { _, _ = conn.Exec(context.Background(), "ROLLBACK") }
	t.Cleanup(func() { end(); require.NoError(t, conn.Close(context.Background())) })
	_, err = conn.Exec(t.Context(), statements)
	require.NoError(t, err)
	return int(conn.PgConn().PID()), end
}

// useTransactionIDs is for the whole server. Each subtransaction takes an id, and none waits for the disk.
func useTransactionIDs(t *testing.T, dsn string, count int) {
	t.Helper()
	require.NoError(t, adminExec(dsn, "CREATE TEMP TABLE scratch (n int)", fmt.Sprintf(
		"DO $$ BEGIN FOR i IN 1..%d LOOP BEGIN INSERT INTO scratch VALUES (i); EXCEPTION WHEN others THEN END; END LOOP; END $$", count)))
}

// leaveDeadRows returns when the server has counted them.
func leaveDeadRows(t *testing.T, dsn string) {
	t.Helper()
	require.NoError(t, adminExec(dsn,
		"ALTER TABLE countersign.store SET (autovacuum_enabled = off)",
		"INSERT INTO countersign.store (name, value) SELECT 'dead ' || n, '' FROM generate_series(1, 600) n",
		"DELETE FROM countersign.store WHERE name LIKE 'dead %'"))
	require.Eventually(t, func() bool {
		var dead int
		return adminQuery(dsn, &dead, "SELECT pg_stat_get_dead_tuples('countersign.store'::regclass)") == nil && dead >= 600
	}, patience, 20*time.Millisecond)
}

// It is not parallel, because an open transaction with an id holds back the snapshots of all databases.
func TestOldSnapshotIsNamed(t *testing.T) {
	tier.Slow(t)
	server := serverDSN(t)
	dsn := migratedDatabase(t, server)
	s, err := open(t.Context(), dsn)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	later := func() *inspect.OldSnapshot {
		old, err := s.OldSnapshotAfter(t.Context(), time.Minute)
		require.NoError(t, err)
		return old
	}

	_, endOther := holdOpen(t, server, takeSnapshot)
	backup, endBackup := holdOpen(t, dsn, takeSnapshot)
	useTransactionIDs(t, dsn, 100)
	assert.Nil(t, later(), "the store is idle")

	leaveDeadRows(t, dsn)
	old := later()
	require.NotNil(t, old)
	assert.Equal(t, backup, old.PID)
	assert.Equal(t, []string{"connection", "backup", "idle in transaction"}, []string{old.Holder, old.Application, old.State})
	assert.NotEmpty(t, old.Role)
	assert.NotZero(t, old.Since)
	assert.NotContains(t, old.Culprit(), "secret")
	young, err := s.OldSnapshotAfter(t.Context(), -time.Hour)
	require.NoError(t, err)
	assert.Nil(t, young)

	endBackup()
	assert.Nil(t, later(), "the snapshot of another database holds nothing back")
	endOther()

	writer, _ := holdOpen(t, dsn, "BEGIN; SELECT pg_current_xact_id()")
	useTransactionIDs(t, dsn, 10_000)
	assert.Equal(t, writer, later().PID, "it has an id, and no snapshot")

	role := newName()
	require.NoError(t, adminExec(dsn, "CREATE ROLE "+role, "GRANT USAGE ON SCHEMA countersign TO "+role, "GRANT SELECT ON ALL TABLES IN SCHEMA countersign TO "+role))
	t.Cleanup(func() { require.NoError(t, adminExec(dsn, "DROP OWNED BY "+role, "DROP ROLE "+role)) })
	reader, err := open(t.Context(), setting(dsn, "role", role))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, reader.Close()) })
	storage, err := ops.ReadStorage(t.Context(), reader)
	require.NoError(t, err)
	assert.Positive(t, storage.Kinds[0].Bytes)
	require.NotNil(t, storage.OldSnapshot)
	want := ops.OldSnapshot{Holder: "connection", PID: writer, Role: old.Role, Application: "backup", Transactions: storage.OldSnapshot.Transactions}
	assert.Equal(t, want, *storage.OldSnapshot, "all that a role with few rights sees")
	assert.Contains(t, inspect.OldSnapshot(want).Remedy(), "pg_read_all_stats")

	require.NoError(t, adminExec(dsn, "REVOKE SELECT ON pg_catalog.pg_stat_activity FROM PUBLIC"))
	t.Cleanup(func() { require.NoError(t, adminExec(dsn, "GRANT SELECT ON pg_catalog.pg_stat_activity TO PUBLIC")) })
	storage, err = ops.ReadStorage(t.Context(), reader)
	require.NoError(t, err)
	assert.Nil(t, storage.OldSnapshot)
}

func TestHealthyStandbyOfABusyServerIsNoOldSnapshot(t *testing.T) {
	const betweenReports = 10 * 3000 // seconds, and transactions in each
	for _, holder := range []string{inspect.StandbyHolder, inspect.SlotHolder} {
		assert.False(t, postgres.IsHarmful(inspect.OldSnapshot{Holder: holder, Transactions: betweenReports}), holder)
		assert.True(t, postgres.IsHarmful(inspect.OldSnapshot{Holder: holder, Transactions: 6 * betweenReports}), holder)
	}
}

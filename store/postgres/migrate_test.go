package postgres_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/backend/stepsql"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// databaseAtStep returns a database that has the steps up to a version.
func databaseAtStep(t *testing.T, version int) string {
	t.Helper()
	dsn := emptyDatabase(t, serverDSN(t))
	for _, step := range postgres.Migrations()[:version] {
		require.NoError(t, adminExec(dsn, step.SQL))
	}
	return dsn
}

// beginWith returns the connection of an open transaction that has run some statements.
func beginWith(t *testing.T, dsn, statements string) *pgx.Conn {
	t.Helper()
	conn, err := connectAdmin(t.Context(), dsn)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	require.NoError(t, errorOf(conn.Exec(t.Context(), "BEGIN; "+statements)))
	return conn
}

// startMigration migrates in the background. wait returns the result.
func startMigration(t *testing.T, dsn string) (wait func() error) {
	pool := callersPool(t, dsn)
	result := make(chan error, 1)
	go func() { result <- postgres.Migrate(t.Context(), pool, &postgres.Options{BusyTimeout: patience}) }()
	return func() error { return <-result }
}

// A step that locks a table later could wait for a transaction that has long been waiting for the step.
func TestStepsTakeTheirLocksFirst(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := databaseAtStep(t, 1)
	for _, step := range postgres.Migrations()[1:] {
		_, changes, _ := strings.Cut(step.SQL, "\n")
		conn := beginWith(t, dsn, strings.TrimSuffix(stepsql.WithLocksFirst(step.SQL, postgres.DefaultSchema, patience), changes))
		readLocks := func() (locks []string) { // from another session, which doesn't see the new tables
			require.NoError(t, adminQuery(dsn, &locks, `
				SELECT coalesce(array_agg(DISTINCT relname || CASE mode WHEN 'ShareUpdateExclusiveLock' THEN ' against vacuum' ELSE ' against traffic' END), '{}')
				FROM pg_locks JOIN pg_class ON oid = relation
				WHERE pid = $1 AND relnamespace = 'countersign'::regnamespace AND relname <> 'schema_versions' AND mode <> 'AccessShareLock'
					AND (relkind = 'r' OR relkind = 'v' AND mode <> 'ShareUpdateExclusiveLock')`, conn.PgConn().PID()))
			return locks
		}
		first := readLocks()
		require.NoError(t, errorOf(conn.Exec(t.Context(), changes)))
		assert.ElementsMatch(t, first, readLocks(), "step %d takes a lock that the patterns in stepsql/stepsql.go miss", step.Version)
		if step.Version == 10 || step.Version == 11 {
			assert.NotContains(t, first, "occurrences against traffic", "changes to views and vacuum settings must not block jobs")
		}
		require.NoError(t, errorOf(conn.Exec(t.Context(), "COMMIT")))
	}
}

// Step 9 changes both tables. The transaction has one, and asks for the other while the migration waits.
func TestMigrationYieldsToATransaction(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for _, order := range [][2]string{{"inbox", "outbox"}, {"outbox", "inbox"}} {
		dsn := databaseAtStep(t, 8)
		conn := beginWith(t, dsn, "DELETE FROM countersign."+order[0])
		wait := startMigration(t, dsn)
		awaitLockWaits(t, dsn, 1)
		// Only the migration's own timeout lets these go on: it is in no deadlock that the server could end.
		require.NoError(t, adminExec(dsn, "SET lock_timeout = '10s'", "TABLE countersign.inbox", "TABLE countersign.outbox"))
		require.NoError(t, errorOf(conn.Exec(t.Context(), "DELETE FROM countersign."+order[1]+"; COMMIT")))
		require.NoError(t, wait())
	}
}

// Autovacuum has this lock, and gives it up only for a session that has waited for deadlock_timeout.
func TestMigrationOutwaitsVacuumWithoutBlockingWrites(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := databaseAtStep(t, 8)
	vacuum := beginWith(t, dsn, "LOCK countersign.outbox IN SHARE UPDATE EXCLUSIVE MODE")
	wait := startMigration(t, setting(dsn, "deadlock_timeout", "100"))
	backendtest.Await(t, "a wait beyond deadlock_timeout", func() (isFound bool) {
		require.NoError(t, adminQuery(dsn, &isFound, "SELECT count(*) > 0 FROM pg_locks WHERE waitstart < now() - interval '200 ms' AND pid IN (SELECT pid "+otherSessions+")"))
		return isFound
	})
	require.NoError(t, adminExec(dsn, "BEGIN; LOCK countersign.inbox, countersign.outbox IN ROW EXCLUSIVE MODE NOWAIT"))
	require.NoError(t, vacuum.Close(t.Context()))
	require.NoError(t, wait())
}

func TestBlockedMigrationNamesTheTableAndResumes(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := databaseAtStep(t, 7)
	report := beginWith(t, dsn, "TABLE countersign.schedules") // step 12 changes it
	pool := callersPool(t, dsn)
	var err error
	backendtest.Await(t, "an error that names the table", func() bool { // on a slow machine, something else can time out first
		err = postgres.Migrate(t.Context(), pool, &postgres.Options{BusyTimeout: 200 * time.Millisecond})
		require.Error(t, err)
		return strings.Contains(err.Error(), "countersign.schedules")
	})
	require.ErrorAs(t, err, new(*store.BusyError))
	assert.ErrorContains(t, err, fmt.Sprint(report.PgConn().PID()))
	var version *store.SchemaVersionError
	require.ErrorAs(t, errorOf(postgres.New(t.Context(), pool, &postgres.Options{BusyTimeout: patience})), &version)
	assert.Equal(t, 11, version.Found)

	require.NoError(t, report.Close(t.Context()))
	require.NoError(t, startMigration(t, dsn)())
}

// The server logs each error that it sends. The pooler has fewer connections than there are processes.
func TestManyProcessesMigrateWithoutAServerError(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	direct := databaseAtStep(t, 7)
	// Processes race to write these rows after the steps, which is harmless.
	require.NoError(t, adminExec(direct, `INSERT INTO countersign.store (name, value) VALUES ('id', 'shop'), ('backfill', '{"part":1000}')`))
	pooler := ownPooler(t, direct, "pool_mode = transaction\ndefault_pool_size = 8\nmax_client_conn = 500")
	config, err := pgxpool.ParseConfig(inMode(pooler, "cache_describe"))
	require.NoError(t, err)
	config.ConnConfig.OnPgError = func(_ *pgconn.PgConn, err *pgconn.PgError) bool { return assert.NoError(t, err) }
	report := beginWith(t, direct, "TABLE countersign.outbox")
	var processes sync.WaitGroup
	defer processes.Wait()
	defer report.Close(t.Context())
	for range 32 {
		pool, err := pgxpool.NewWithConfig(t.Context(), config.Copy())
		require.NoError(t, err)
		processes.Go(func() {
			defer pool.Close()
			assert.NoError(t, postgres.Migrate(t.Context(), pool, &postgres.Options{BusyTimeout: patience}))
		})
	}
	awaitLockWaits(t, direct, 1)
	require.NoError(t, adminExec(pooler, "TABLE countersign.outbox"))
	assert.LessOrEqual(t, lockWaits(t, direct), 1, "only the process that migrates may wait in the server")
}

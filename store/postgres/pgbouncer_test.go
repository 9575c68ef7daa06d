package postgres_test

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// pooledModes are those of pgx's modes that work with every version of PgBouncer.
var pooledModes = []string{"cache_describe", "exec", "simple_protocol"}

// pooled returns the connection string that leads to the same database through PgBouncer, which
// pools by transaction.
func pooled(t *testing.T, dsn string) string {
	t.Helper()
	config, err := pgx.ParseConfig(dsn)
	require.NoError(t, err)
	return inMode(named(serverenv.PgBouncer.Address(t), config.Database), "cache_describe")
}

func pooledDatabase(t *testing.T) string {
	t.Helper()
	return pooled(t, suiteDatabase(t, serverDSN(t)))
}

// pgBouncerSetting returns a number of PgBouncer's configuration, or 0 if this version lacks it.
func pgBouncerSetting(t *testing.T, name string) int {
	t.Helper()
	console, err := connectAdmin(t.Context(), named(serverenv.PgBouncer.Address(t), "pgbouncer"))
	require.NoError(t, err, "the user must be among PgBouncer's admin_users or stats_users")
	defer func() { _ = console.Close(t.Context()) }()
	results, err := console.PgConn().Exec(t.Context(), "SHOW CONFIG").ReadAll()
	require.NoError(t, err)
	for _, row := range results[0].Rows {
		if string(row[0]) == name {
			n, err := strconv.Atoi(string(row[1]))
			require.NoError(t, err)
			return n
		}
	}
	return 0
}

// holdServers begins n transactions, each of which keeps one of PgBouncer's server connections.
func holdServers(t *testing.T, dsn string, n int) (held []*pgx.Conn) {
	t.Helper()
	for range n {
		conn, err := connectAdmin(t.Context(), dsn)
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close(context.Background()) })
		_, err = conn.Exec(t.Context(), "BEGIN")
		require.NoError(t, err)
		held = append(held, conn)
	}
	return held
}

func TestConformanceThroughPgBouncer(t *testing.T) {
	tier.Slow(t)
	mode := "cache_describe"
	if pgBouncerSetting(t, "max_prepared_statements") > 0 {
		mode = "cache_statement"
	}
	h := harness(serverDSN(t), 3, func(dsn string) string { return inMode(pooled(t, dsn), mode) })
	backendtest.RunSample(t, h, backendtest.RandomTransactions, "concurrency/claims_are_linearizable",
		"transactions/say_what_became_of_their_commit", "once/concurrent_deliveries_get_one_answer",
		"events/wake_those_who_wait")
	backendtest.RunCases(t, h, "limits/racing_claims_share_the_places")
}

func TestPgBouncerKeepsTheGuardOfHandlers(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	testEndingHandlers(t, pooledDatabase(t), pooledModes...)
}

func TestPgBouncerKeepsTheBusyTimeoutOfALockedTable(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	testLockedTable(t, wiredTo(t, pooledDatabase(t), &wire{}, "cache_describe", nil, "a"))
}

// Other clients get the server's sessions after the store, and must find nothing in them.
func TestPgBouncerGetsItsSessionsBackClean(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	direct := emptyDatabase(t, serverDSN(t))
	dsn := pooled(t, direct)
	app := openApplication(t, dsn, postgres.Options{BusyTimeout: patience})
	writer := openApplication(t, dsn, postgres.Options{BusyTimeout: patience})
	done := backendtest.NewReader(&app.Store.Store).Start(t, eventlog.Log(shop), 0)
	register(t, writer)
	require.NoError(t, errorOf(writer.AppendEvents(t.Context(), noted("log", "a"))))
	require.NoError(t, <-done)
	assert.False(t, app.Hearing())
	require.NoError(t, sell(t.Context(), app.Store, "1"))
	require.NoError(t, app.sellOnSQL(t.Context(), "2"))
	app.levelsOf(t, "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
	err := app.OnSQL(app.db).InTx(t.Context(), func(_ context.Context, tx *postgres.SQLTx) error { return tx.SQL.Commit() })
	require.ErrorIs(t, err, store.ErrTxDone)
	require.NoError(t, app.Close())
	require.NoError(t, writer.Close())

	var sessions int
	require.NoError(t, adminQuery(direct, &sessions, "SELECT count(*) "+otherSessions))
	require.NotZero(t, sessions)
	for _, conn := range holdServers(t, dsn, sessions) {
		var left []string
		require.NoError(t, conn.QueryRow(t.Context(), `SELECT ARRAY(
			SELECT name FROM pg_cursors
			UNION SELECT pg_listening_channels()
			UNION SELECT locktype FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()
			UNION SELECT name FROM pg_settings WHERE setting <> reset_val AND name <> 'application_name' AND source = 'session')`).Scan(&left))
		assert.Empty(t, left)
	}
}

// A SERIALIZABLE handler also reads on a second connection. It can do without if PgBouncer has none left.
func TestPgBouncerWithOneServerConnectionLeft(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := pooledDatabase(t)
	app := openApplication(t, dsn, postgres.Options{BusyTimeout: patience, Isolation: pgx.Serializable})
	holdServers(t, dsn, pgBouncerSetting(t, "default_pool_size")-1)
	for _, id := range []string{"1", "2", "2"} {
		backendtest.Await(t, "a delivery", func() bool { // after a pause of the machine, the handler needs that connection
			ctx, cancel := context.WithTimeout(t.Context(), patience/4)
			defer cancel()
			return sell(ctx, app.Store, id) == nil
		})
	}
	assert.Equal(t, 2, app.count(t, "sales"))
}

// Each check reaches another server process than the transaction that it is for. That is no failover.
func TestPgBouncerIsNotTakenForAFailover(t *testing.T) {
	parallel(t)
	app := openApplication(t, pooledDatabase(t), postgres.Options{BusyTimeout: patience})
	require.NoError(t, app.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
		var started time.Time
		require.NoError(t, tx.PGX.QueryRow(ctx, "SELECT pg_postmaster_start_time()").Scan(&started))
		assert.False(t, app.SeesAnotherPrimary(ctx, started.UnixMicro()))
		backendtest.Await(t, "the check to notice a real one", func() bool { return app.SeesAnotherPrimary(ctx, started.UnixMicro()-1) })
		return nil
	}))
}

// PgBouncer greets all clients with the settings of its first connection to the database. So after a
// promotion it still says that the server is read-only, and new connections would not help.
func TestPgBouncerInFrontOfAPromotedServer(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	direct := database(t, serverDSN(t), "ENCODING 'UTF8'") // PgBouncer has never seen it
	opts := postgres.Options{BusyTimeout: patience, PollOnly: true}
	name := openApplication(t, direct, opts).Pool().Config().ConnConfig.Database
	setReadOnly := func(value string) {
		require.NoError(t, adminExec(serverDSN(t), "ALTER DATABASE "+name+" SET default_transaction_read_only = "+value))
		require.NoError(t, adminExec(direct, untilNone("pg_terminate_backend(pid) "+otherSessions)))
	}
	setReadOnly("on")
	dsn := setting(pooled(t, direct), "pool_max_conns", "1")
	before := wiredTo(t, dsn, &wire{}, "cache_describe", &opts)
	require.ErrorIs(t, sell(t.Context(), before, "1"), countersign.ErrRetryable)
	setReadOnly("off")
	require.NoError(t, sell(t.Context(), before, "1"))

	after := wiredTo(t, dsn, &wire{}, "cache_describe", &opts)
	app := application{after, stdlib.OpenDBFromPool(after.Pool())}
	defer func() { assert.NoError(t, app.db.Close()) }()
	require.NoError(t, sell(t.Context(), after, "2"))
	require.NoError(t, app.sellOnSQL(t.Context(), "3"))
	assert.Equal(t, 3, app.count(t, "sales"))
	assert.EqualValues(t, 1, after.Pool().Stat().NewConnsCount(), "the store keeps its connection")
}

// pgx's default mode works if PgBouncer keeps prepared statements. Otherwise the error says what to
// do, and refuses no message.
func TestPgBouncerAndPreparedStatements(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := inMode(pooledDatabase(t), "cache_statement")
	holdServers(t, dsn, pgBouncerSetting(t, "default_pool_size")-1) // all clients meet in one session
	var ofStore, ofUser error
	for range 2 {
		s, err := open(t.Context(), dsn)
		ofStore = errors.Join(err, s.Close())
		ofUser = postgres.Classify(errorOf(callersPool(t, dsn).Exec(t.Context(), "SELECT $1::int", 1)))
	}
	for _, err := range []error{ofStore, ofUser} {
		if pgBouncerSetting(t, "max_prepared_statements") > 0 {
			assert.NoError(t, err)
			continue
		}
		assert.ErrorIs(t, err, countersign.ErrRetryable)
		assert.ErrorContains(t, err, "default_query_exec_mode=cache_describe")
	}
}

package postgres_test

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func openUntilEnd(t *testing.T, dsn string) *postgres.Store {
	t.Helper()
	s, err := open(t.Context(), dsn)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, s.Close()) })
	return s
}

func modeOf(s *postgres.Store) pgx.QueryExecMode {
	return s.Pool().Config().ConnConfig.DefaultQueryExecMode
}

func TestPoolerThatLosesStatementsIsFoundAtTheStart(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	direct := suiteDatabase(t, serverDSN(t))
	for name, settings := range map[string]string{"last used first": byTransaction, "in turn": byRoundRobin} {
		t.Run(name, func(t *testing.T) {
			dsn := ownPooler(t, direct, settings)
			const sessions = 3
			for _, conn := range holdServers(t, dsn, sessions) {
				require.NoError(t, errorOf(conn.Exec(t.Context(), "COMMIT")))
			}
			assert.Equal(t, pgx.QueryExecModeCacheDescribe, modeOf(openUntilEnd(t, dsn)))

			pool := callersPool(t, dsn)
			for _, err := range []error{
				errorOf(open(t.Context(), inMode(dsn, "cache_statement"))),
				postgres.Migrate(t.Context(), pool, nil),
				errorOf(postgres.New(t.Context(), pool, nil)),
			} {
				assert.ErrorAs(t, err, new(*store.UnusableError))
				assert.ErrorContains(t, err, "default_query_exec_mode=cache_describe")
			}
			for _, conn := range holdServers(t, dsn, sessions) {
				var left int
				require.NoError(t, conn.QueryRow(t.Context(), "SELECT count(*) FROM pg_prepared_statements").Scan(&left))
				assert.Zero(t, left)
			}
		})
	}
}

// Each pooler has one session, so it looks as if each connection had its own.
func TestOpenFindsTransactionModeBehindSeveralPoolers(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s := openUntilEnd(t, twoPoolers(t, suiteDatabase(t, serverDSN(t)), byTransaction))
	assert.Equal(t, pgx.QueryExecModeCacheDescribe, modeOf(s))
}

func TestPoolerInSessionModePassesNotifications(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := ownPooler(t, suiteDatabase(t, serverDSN(t)), bySession)
	writer := openUntilEnd(t, dsn)
	waiter, err := postgres.New(t.Context(), callersPool(t, dsn), &postgres.Options{BusyTimeout: patience})
	require.NoError(t, err)
	defer func() { assert.NoError(t, waiter.Close()) }()
	register(t, writer)
	done := backendtest.NewReaderWithoutPolling(&waiter.Store).Start(t, eventlog.Log(shop), 0)
	hears(t, waiter)
	require.NoError(t, errorOf(writer.AppendEvents(t.Context(), noted("log", "a"))))
	require.NoError(t, <-done)
}

// Supavisor refuses a client with the code of an internal error.
func TestFullPoolerIsNoCorruptDatabase(t *testing.T) {
	parallel(t)
	folder := ownServer(t, func(_ int, client net.Conn) {
		pooler := pgproto3.NewBackend(client, client)
		if _, err := pooler.ReceiveStartupMessage(); err == nil {
			pooler.Send(&pgproto3.ErrorResponse{Severity: "FATAL", Code: "XX000", Message: "max clients reached"})
			_ = pooler.Flush()
		}
	})
	_, err := open(t.Context(), "port=6432 host="+folder)
	assert.ErrorAs(t, err, new(*store.UnavailableError))
	assert.ErrorContains(t, err, "max clients reached")
}

func TestOpenOfAPausedDatabaseNamesTheTimeouts(t *testing.T) {
	parallel(t)
	folder := ownServer(t, func(_ int, client net.Conn) { _, _ = io.Copy(io.Discard, client) })
	_, err := postgres.Open(t.Context(), "port=6432 host="+folder, &postgres.Options{BusyTimeout: 50 * time.Millisecond})
	assert.ErrorAs(t, err, new(*store.UnavailableError))
	assert.ErrorContains(t, err, "raise Options.BusyTimeout and connect_timeout")
}

package postgres_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func hears(t *testing.T, s *postgres.Store) {
	t.Helper()
	require.Eventually(t, s.Hearing, patience, time.Millisecond)
}

// listeners counts the server's sessions of a store that listen.
func listeners(t *testing.T, s *postgres.Store) (n int) {
	t.Helper()
	require.NoError(t, adminQuery(serverDSN(t), &n, "SELECT count(*) FROM pg_stat_activity WHERE datname = $1 AND query LIKE 'LISTEN%'", s.Pool().Config().ConnConfig.Database))
	return n
}

// Whoever waits on one handle is woken by an append through another, of a store, a
// body and a caller's transaction. The listener ends on Close.
func TestWokenByAnotherHandle(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for _, mode := range modes {
		t.Run(mode, func(t *testing.T) {
			dsn := setting(inMode(suiteDatabase(t, serverDSN(t)), mode), "pool_max_conns", "1") // it needs none of them
			a, err := open(t.Context(), dsn)
			require.NoError(t, err)
			defer func() { require.NoError(t, a.Close()) }()
			b, err := open(t.Context(), dsn)
			require.NoError(t, err)
			register(t, a)
			reader := backendtest.NewReaderWithoutPolling(&b.Store)
			done := reader.Start(t, eventlog.Log(shop), 0)
			hears(t, b)
			assert.False(t, a.Hearing(), "nobody waits there")
			type body = func(context.Context, store.Backend) error
			for name, through := range map[string]func(context.Context, body) error{
				`the "store" itself`: func(ctx context.Context, write body) error { return write(ctx, a) },
				"a body":             a.Atomically,
				"a caller's transaction": func(ctx context.Context, write body) error {
					return pgx.BeginFunc(ctx, a.Pool(), func(tx pgx.Tx) error { return write(ctx, a.Tx(tx)) })
				},
			} {
				req := noted(name, "a")
				backendtest.WriteUntilWoken(t, reader.Start(t, req.Sequence, 0), func() error {
					return through(t.Context(), func(ctx context.Context, db store.Backend) error { return errorOf(db.AppendEvents(ctx, req)) })
				})
			}

			assert.Equal(t, 1, listeners(t, b))
			require.NoError(t, b.Close())
			require.ErrorIs(t, <-done, store.ErrClosed)
			assert.Eventually(t, func() bool { return listeners(t, b) == 0 }, patience, 10*time.Millisecond)
			assert.False(t, b.Hearing())
		})
	}
}

// A handle is woken by its own appends at once, of a transaction when that has
// committed.
func TestWokenByItsOwnAppends(t *testing.T) {
	parallel(t)
	s := wired(t, &wire{}, "cache_statement", &postgres.Options{PollOnly: true}) // the server wakes nobody
	reader := backendtest.NewReaderWithoutPolling(&s.Store)
	register(t, s)
	done := reader.Start(t, eventlog.Log(shop), 0)
	tx, err := s.Pool().Begin(t.Context())
	require.NoError(t, err)
	bound := s.Tx(tx)
	_, err = bound.AppendEvents(t.Context(), noted("log", "a"))
	require.NoError(t, err)
	_, err = bound.RecordEffect(t.Context(), receipt.RecordEffect{Effect: receipt.Effect{Key: withReceipt("", "o").Key()}})
	require.NoError(t, err)
	require.ErrorIs(t, bound.AwaitEvents(t.Context(), eventlog.AwaitEvents{Sequence: eventlog.Log(shop), From: 1}), store.ErrNestedTransaction)
	assert.Empty(t, done, "woken before the commit")
	require.NoError(t, tx.Commit(t.Context()))
	bound.Committed()
	require.NoError(t, <-done)
	err = s.Atomically(t.Context(), func(ctx context.Context, _ store.Backend) error {
		return s.AwaitEvents(ctx, eventlog.AwaitEvents{Sequence: eventlog.Log(shop), From: 1})
	})
	require.ErrorIs(t, err, store.ErrNestedTransaction)
}

// A listener that loses its connection comes back, and meanwhile those who wait look
// by themselves.
func TestListenerConnectsAgain(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	a, err := open(t.Context(), dsn)
	require.NoError(t, err)
	defer func() { require.NoError(t, a.Close()) }()
	b, err := open(t.Context(), dsn)
	require.NoError(t, err)
	defer func() { require.NoError(t, b.Close()) }()
	register(t, a)
	reader := backendtest.NewReader(&b.Store)
	at := uint64(0)
	for range 3 {
		done := reader.Start(t, eventlog.Log(shop), at)
		hears(t, b)
		require.NoError(t, adminExec(serverDSN(t), "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE 'LISTEN%' AND datname = '"+b.Pool().Config().ConnConfig.Database+"'"))
		_, err = a.AppendEvents(t.Context(), noted("log", "a"))
		require.NoError(t, err)
		require.NoError(t, <-done)
		at++
	}
}

// Without a connection to listen on, those who wait look from time to time, and no
// call is disturbed.
func TestWaitsWithoutAListener(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	// The writer keeps its one connection, because it could get no other.
	a := wiredTo(t, setting(dsn, "pool_max_conns", "1"), &wire{}, "cache_statement", &postgres.Options{PollOnly: true})
	register(t, a)
	pool := callersPool(t, setting(dsn, "pool_max_conns", "1"))
	require.NoError(t, pool.Ping(t.Context()))
	var name string
	require.NoError(t, pool.QueryRow(t.Context(), "SELECT current_database()").Scan(&name))
	b, err := postgres.New(t.Context(), pool, &postgres.Options{BusyTimeout: patience})
	require.NoError(t, err)
	defer func() { require.NoError(t, b.Close()) }()
	require.NoError(t, adminExec(serverDSN(t), fmt.Sprintf("ALTER DATABASE %s ALLOW_CONNECTIONS false", name)))
	defer func() {
		require.NoError(t, adminExec(serverDSN(t), fmt.Sprintf("ALTER DATABASE %s ALLOW_CONNECTIONS true", name)))
	}()
	done := backendtest.NewReader(&b.Store).Start(t, eventlog.Log(shop), 0)
	for range 20 {
		_, err := b.ReadTail(t.Context(), eventlog.ReadTail{Sequence: eventlog.Log(shop)})
		require.NoError(t, err)
	}
	assert.False(t, b.Hearing())
	_, err = a.AppendEvents(t.Context(), noted("log", "a"))
	require.NoError(t, err)
	require.NoError(t, <-done)

	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	err = b.AwaitEvents(ctx, eventlog.AwaitEvents{Sequence: eventlog.Log(shop), From: 1})
	require.ErrorIs(t, err, context.DeadlineExceeded)
	require.True(t, errors.Is(err, countersign.ErrRetryable))
}

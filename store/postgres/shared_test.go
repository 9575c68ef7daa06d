package postgres_test

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const tenantsPoolSize = 4

// tenantsPool returns a pool on a database that has the default schema and these.
func tenantsPool(t *testing.T, schemas ...string) *pgxpool.Pool {
	t.Helper()
	dsn := migratedDatabase(t, serverDSN(t))
	pool := callersPool(t, setting(dsn, "pool_max_conns", fmt.Sprint(tenantsPoolSize)))
	for _, schema := range append(schemas, postgres.DefaultSchema) {
		require.NoError(t, postgres.Migrate(t.Context(), pool, &postgres.Options{Schema: schema, BusyTimeout: patience}))
	}
	return pool
}

func openTenant(t *testing.T, pool *pgxpool.Pool, schema string) *postgres.Store {
	t.Helper()
	s, err := postgres.New(t.Context(), pool, &postgres.Options{Schema: schema, BusyTimeout: patience})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, s.Close()) })
	return s
}

// sessions counts those of the pool's database. It needs no connection of the pool.
func sessions(t *testing.T, pool *pgxpool.Pool, condition string) (n int) {
	t.Helper()
	require.NoError(t, adminQuery(pool.Config().ConnString(), &n, "SELECT count(*) "+otherSessions+" AND "+condition))
	return n
}

// exhaust takes all connections of the pool.
func exhaust(t *testing.T, pool *pgxpool.Pool) (release func()) {
	t.Helper()
	var all []*pgxpool.Conn
	release = func() {
		for _, conn := range all {
			conn.Release()
		}
	}
	t.Cleanup(release)
	for range pool.Config().MaxConns {
		conn, err := pool.Acquire(t.Context())
		require.NoError(t, err)
		all = append(all, conn)
	}
	return release
}

// holdLocks runs statements in a transaction beside the pool, which stays open.
func holdLocks(t *testing.T, pool *pgxpool.Pool, statements string) (release func()) {
	t.Helper()
	conn, err := connectAdmin(t.Context(), pool.Config().ConnString())
	require.NoError(t, err)
	release = func() { _ = conn.Close(context.Background()) }
	t.Cleanup(release)
	require.NoError(t, errorOf(conn.Exec(t.Context(), "BEGIN; "+statements)))
	return release
}

func readUrgently(ctx context.Context, s *postgres.Store) error {
	return errorOf(s.ReadAnswer(runner.Urgent(ctx), "sell", "1"))
}

func TestStoresOfAPoolShareTheConnectionsBesideIt(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	pool := tenantsPool(t)
	db := stdlib.OpenDBFromPool(pool)
	defer db.Close()
	stores := make([]*postgres.Store, 25)
	for i := range stores {
		stores[i] = newHearer(t, pool, postgres.DefaultSchema).Store
	}
	useAll := func(stores []*postgres.Store) {
		var wg sync.WaitGroup
		for _, s := range stores { // each compares ids beside the pool, while its handle has a connection of the pool
			wg.Go(func() {
				assert.NoError(t, s.OnSQL(db).InTx(t.Context(), func(context.Context, *postgres.SQLTx) error { return nil }))
			})
		}
		wg.Wait()
		defer exhaust(t, pool)()
		for _, s := range stores {
			wg.Go(func() { assert.NoError(t, readUrgently(t.Context(), s)) })
		}
		wg.Wait()
	}
	useAll(stores[:20])
	for _, s := range stores[:20] {
		require.NoError(t, s.Close())
	}
	useAll(stores[20:])
	listeningProcess(t, pool)
	const beside = 1 + 2 + 2 // the listener, reads and the reserve
	backendtest.Await(t, "few sessions", func() bool { return sessions(t, pool, "true") <= tenantsPoolSize+beside })

	for _, s := range stores[20:] {
		require.NoError(t, s.Close())
	}
	backendtest.Await(t, "only the pool's sessions", func() bool { return sessions(t, pool, "true") == int(pool.Stat().TotalConns()) })
	useAll([]*postgres.Store{openTenant(t, pool, postgres.DefaultSchema)})
}

func TestStoresLeaveNothingInMemory(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	pool := callersPool(t, suiteDatabase(t, serverDSN(t)))
	for _, closes := range []bool{true, false} {
		s, err := postgres.New(t.Context(), pool, &postgres.Options{BusyTimeout: patience})
		require.NoError(t, err)
		isKept := s.SharedState()
		require.True(t, isKept())
		if closes {
			require.NoError(t, s.Close())
		}
		backendtest.Await(t, "the collection of the store", func() bool {
			runtime.GC()
			return !isKept()
		})
	}
}

func TestTenantsHandleTheSameMessageAtOnce(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	pool := tenantsPool(t, "b")
	a := openTenant(t, pool, postgres.DefaultSchema)
	b := openTenant(t, pool, "b")
	answer, err := once.Do(t.Context(), a, sale("1"), func(ctx context.Context, _ *postgres.Tx) (string, error) {
		inner, err := once.Do(ctx, b, sale("1"), func(context.Context, *postgres.Tx) (string, error) {
			return fmt.Sprint(sessions(t, pool, "pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND granted)"), " locks"), nil
		})
		return "a saw " + inner, err
	})
	require.NoError(t, err)
	assert.Equal(t, "a saw 2 locks", answer)
}

// As many tenants as the pool has connections wait for rows.
func TestHeldRowsOfTenantsHoldUpNoOtherTenant(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	pool := tenantsPool(t, "b")
	advance := func(s *postgres.Store, owner string) error {
		return errorOf(s.AdvanceFence(t.Context(), durable.AdvanceFence{Owner: owner, Next: true}))
	}
	b := openTenant(t, pool, "b")
	var blocked []*postgres.Store
	for range tenantsPoolSize {
		blocked = append(blocked, openTenant(t, pool, postgres.DefaultSchema))
	}
	for _, s := range []*postgres.Store{b, blocked[0]} {
		require.NoError(t, errorOf(s.CreateOwner(t.Context(), durable.CreateOwner{Owner: "o", Mode: durable.EventHistory})))
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	defer holdLocks(t, pool, "SELECT FROM countersign.owners FOR UPDATE")()
	ended := make(chan struct{}, len(blocked))
	for _, s := range blocked {
		wg.Go(func() {
			assert.NoError(t, advance(s, "o"))
			ended <- struct{}{}
		})
	}
	backendtest.Await(t, "all who wait", func() bool {
		return !slices.ContainsFunc(blocked, func(s *postgres.Store) bool { return s.LockWaiters() == 0 })
	})
	awaitLockWaits(t, dsnOf(b), tenantsPoolSize/2)
	require.NoError(t, advance(b, "o"))

	release := holdLocks(t, pool, "SELECT FROM b.owners FOR UPDATE")
	done := make(chan error, 1)
	go func() { done <- advance(b, "o") }()
	backendtest.Await(t, "the short wait", func() bool { return b.LockWaiters() == 1 })
	release()
	require.NoError(t, <-done)
	assert.Empty(t, ended)
}

func TestLockedTablesOfATenantLeaveTheReserveToOthers(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	pool := tenantsPool(t, "b")
	a := openTenant(t, pool, postgres.DefaultSchema)
	b := openTenant(t, pool, "b")
	exhaust(t, pool)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer holdLocks(t, pool, "LOCK TABLE "+tables())()
	const calls = 4
	ended := make(chan struct{}, calls)
	for range calls {
		wg.Go(func() {
			assert.NoError(t, readUrgently(t.Context(), a))
			ended <- struct{}{}
		})
	}
	awaitLockWaits(t, dsnOf(a), 1)
	for range 5 {
		require.NoError(t, readUrgently(t.Context(), b))
	}
	assert.Empty(t, ended)
}

// Reads of a locked table give their connections back after the busy timeout, although they have all of the pool's.
func TestLockedTablesOfATenantDoNotKeepThePool(t *testing.T) {
	parallel(t)
	pool := callersPool(t, setting(suiteDatabase(t, serverDSN(t)), "pool_max_conns", "1"))
	s := impatient(t, openTenant(t, pool, postgres.DefaultSchema))
	holdLocks(t, pool, "LOCK TABLE "+tables())
	require.ErrorAs(t, errorOf(s.ReadAnswer(t.Context(), "sell", "1")), new(*store.BusyError))
}

// While migrations hang, half of the pool is free, and those behind them wait without a connection.
func TestMigrationsOfAPoolTakeTurns(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	pool := tenantsPool(t)
	working := openTenant(t, pool, postgres.DefaultSchema)
	schemas := []string{"a", "b", "c", "d", "e"}
	var statements string
	for _, schema := range schemas {
		statements += "CREATE SCHEMA " + schema + ";"
	}
	var wg sync.WaitGroup
	release := holdLocks(t, pool, statements)
	defer wg.Wait()
	defer release()
	for _, schema := range schemas {
		wg.Go(func() {
			assert.NoError(t, postgres.Migrate(t.Context(), pool, &postgres.Options{Schema: schema, BusyTimeout: patience}))
		})
	}
	awaitLockWaits(t, dsnOf(working), tenantsPoolSize/2)
	recordJobs(t, working, 5, 1)
	assert.LessOrEqual(t, sessions(t, pool, "wait_event = 'transactionid'"), tenantsPoolSize/2)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	require.ErrorIs(t, postgres.Migrate(ctx, pool, nil), context.DeadlineExceeded)

	release()
	wg.Wait()
	for _, schema := range schemas {
		openTenant(t, pool, schema)
	}
}

// Each schema has its own statements, so many schemas overflow pgx's cache, also within a transaction.
func TestTenantsOverflowTheStatementCache(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	const capacity = 3
	dsn := tenantsPool(t, "b").Config().ConnString()
	pool := callersPool(t, setting(setting(dsn, "pool_max_conns", "1"), "statement_cache_capacity", fmt.Sprint(capacity)))
	tenants := []*postgres.Store{openTenant(t, pool, postgres.DefaultSchema), openTenant(t, pool, "b")}
	for round := range 6 {
		for tenant, s := range tenants {
			id := fmt.Sprint(round / 2)
			answer, err := once.Do(t.Context(), s, sale(id), func(ctx context.Context, tx *postgres.Tx) (int, error) {
				assert.Zero(t, round%2, "a duplicate")
				return tenant, tx.Record(ctx, "send", id, tenant)
			})
			require.NoError(t, err)
			assert.Equal(t, tenant, answer)
			for _, job := range claimJobs(t, s, 1, 0) {
				require.NoError(t, job.Complete(t.Context(), s))
			}
		}
	}
	for _, s := range tenants {
		status, err := s.ReadQueue(t.Context(), jobs)
		require.NoError(t, err)
		assert.Equal(t, 3, status[0].Counts[occurrence.Completed])
	}
	var prepared int
	require.NoError(t, pool.QueryRow(t.Context(), "SELECT count(*) FROM pg_prepared_statements", pgx.QueryExecModeExec).Scan(&prepared))
	assert.LessOrEqual(t, prepared, capacity, "the server forgets them too")
}

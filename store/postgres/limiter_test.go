package postgres_test

import (
	"context"
	"database/sql"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// crowd begins many transactions. When so many of them are running, each calls read.
func crowd(t *testing.T, together int, inTx func(ctx context.Context, body func(context.Context) error) error, read func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	var running atomic.Int64
	full := make(chan struct{})
	fill := sync.OnceFunc(func() { close(full) })
	var all sync.WaitGroup
	for range 3 * tenantsPoolSize {
		all.Go(func() {
			assert.NoError(t, inTx(ctx, func(ctx context.Context) error {
				n := int(running.Add(1))
				defer running.Add(-1)
				assert.LessOrEqual(t, n, together)
				if n == together {
					fill()
				}
				select {
				case <-full:
					return read(ctx)
				case <-ctx.Done():
					return ctx.Err()
				}
			}))
		})
	}
	all.Wait()
}

func inTxOf(stores ...*postgres.Store) func(context.Context, func(context.Context) error) error {
	var calls atomic.Int64
	return func(ctx context.Context, body func(context.Context) error) error {
		s := stores[int(calls.Add(1))%len(stores)]
		return s.InTx(ctx, func(ctx context.Context, _ *postgres.Tx) error { return body(ctx) })
	}
}

func TestTransactionsLeaveAConnectionForReads(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	pool := tenantsPool(t, "b")
	a, b := openTenant(t, pool, postgres.DefaultSchema), openTenant(t, pool, "b")

	t.Run("pool", func(t *testing.T) { crowd(t, tenantsPoolSize, inTxOf(a, b), pool.Ping) })
	t.Run("transaction of another store", func(t *testing.T) {
		crowd(t, tenantsPoolSize, inTxOf(a), func(ctx context.Context) error {
			return b.InTx(ctx, func(context.Context, *postgres.Tx) error { return nil })
		})
	})
	limited := stdlib.OpenDB(*pool.Config().ConnConfig)
	limited.SetMaxOpenConns(tenantsPoolSize)
	other := callersPool(t, setting(dsnOf(a), "pool_max_conns", strconv.Itoa(tenantsPoolSize)))
	for name, db := range map[string]*sql.DB{
		"handle with a limit":          limited,
		"our handle":                   postgres.OpenDB(pool),
		"our handle on another pool":   postgres.OpenDB(other),
		"our handle in a wrapper":      withoutIdle(wrappingConnector{postgres.Connector(other)}),
		"pgx's handle":                 stdlib.OpenDBFromPool(pool),
		"pgx's handle on another pool": stdlib.OpenDBFromPool(other),
		"pgx's handle, hidden":         withoutIdle(hidingConnector{stdlib.GetPoolConnector(other)}),
	} {
		t.Run(name, func(t *testing.T) {
			defer db.Close()
			crowd(t, tenantsPoolSize-1, inTxOn(a, db), db.PingContext)
		})
	}
}

func inTxOn(s *postgres.Store, db *sql.DB) func(context.Context, func(context.Context) error) error {
	return func(ctx context.Context, body func(context.Context) error) error {
		return s.OnSQL(db).InTx(ctx, func(ctx context.Context, _ *postgres.SQLTx) error { return body(ctx) })
	}
}

// keepConnection does what a migration tool or an advisory lock does.
func keepConnection(t *testing.T, db *sql.DB) *sql.Conn {
	t.Helper()
	conn, err := db.Conn(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func TestKeptConnectionTakesASlot(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	pool := tenantsPool(t)
	s := openTenant(t, pool, postgres.DefaultSchema)
	onPlainAndWrapped(t, pool, func(t *testing.T, db *sql.DB, _ bool) {
		kept := keepConnection(t, db)
		crowd(t, tenantsPoolSize-2, inTxOn(s, db), db.PingContext)
		crowd(t, tenantsPoolSize-1, inTxOf(s), pool.Ping)
		require.NoError(t, kept.Close())
		crowd(t, tenantsPoolSize-1, inTxOn(s, db), db.PingContext)

		for range tenantsPoolSize - 1 {
			keepConnection(t, db)
		}
		crowd(t, 1, inTxOn(s, db), func(context.Context) error { return nil })
	})
}

func TestConnectionThatIsKeptWhileAllSlotsAreBusy(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	pool := tenantsPool(t)
	s := openTenant(t, pool, postgres.DefaultSchema)
	db := postgres.OpenDB(pool)
	defer db.Close()
	for name, tt := range map[string]struct {
		slots int
		inTx  func(context.Context, func(context.Context) error) error
		read  func(context.Context) error
	}{"handle": {tenantsPoolSize - 1, inTxOn(s, db), db.PingContext}, "pool": {tenantsPoolSize, inTxOf(s), pool.Ping}} {
		t.Run(name, func(t *testing.T) {
			keep := sync.OnceFunc(func() { keepConnection(t, db) })
			crowd(t, tt.slots, tt.inTx, func(ctx context.Context) error {
				keep() // before any of the running transactions reads
				return tt.read(ctx)
			})
			crowd(t, tt.slots-1, tt.inTx, tt.read)
		})
	}
}

// Such a read looks like a loan.
func TestReadWithoutTheHandlersContextDoesNotWaitForASlot(t *testing.T) {
	parallel(t)
	pool := tenantsPool(t)
	db := postgres.OpenDB(pool)
	defer db.Close()
	s := openTenant(t, pool, postgres.DefaultSchema)
	crowd(t, tenantsPoolSize-1, inTxOn(s, db), func(context.Context) error { return db.PingContext(t.Context()) })
}

func TestCloseDoesNotWaitForAKeptConnection(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := migratedDatabase(t, serverDSN(t))
	var s *postgres.Store
	require.NoError(t, backendtest.WhileBusy(func() (err error) {
		s, err = postgres.Open(t.Context(), dsn, &postgres.Options{BusyTimeout: 200 * time.Millisecond})
		return err
	}))
	db := postgres.OpenDB(s.Pool())
	defer db.Close()
	kept := keepConnection(t, db)
	require.ErrorAs(t, s.Close(), new(*store.BusyError))
	require.NoError(t, kept.PingContext(t.Context()))
	require.NoError(t, kept.Close())
	backendtest.Await(t, "the closing of the pool", func() bool { return s.Pool().Stat().TotalConns() == 0 })
}

// stdlib.OpenDBFromPool doesn't tell its pool. The store's own transactions count only if that is the store's.
func TestHiddenPoolIsToldFromTheStores(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	pool := callersPool(t, setting(dsn, "pool_max_conns", "2"))
	s := openTenant(t, pool, postgres.DefaultSchema)
	onHandle := func(db *sql.DB) func(context.Context, func(context.Context) error) error {
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		return inTxOn(s, db)
	}

	larger := stdlib.OpenDBFromPool(callersPool(t, setting(dsn, "pool_max_conns", "4")))
	onLarger := onHandle(larger)
	// The first transaction tells the pools apart. Those that begin before it has connected wait for the store's slot.
	require.NoError(t, onLarger(t.Context(), larger.PingContext))
	crowd(t, 3, onLarger, larger.PingContext)

	inTx := onHandle(stdlib.OpenDBFromPool(pool))
	done := make(chan error, 1)
	require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, _ *postgres.Tx) error {
		go func() { done <- inTx(t.Context(), pool.Ping) }()
		backendtest.Await(t, "the handle's transaction", func() bool { return s.WaitingForSlots() == 1 })
		return pool.Ping(ctx)
	}))
	assert.NoError(t, <-done)
}

// The last connection would wait for a body's lock, and the body for that connection.
func TestWaitForALockLeavesAConnectionForReads(t *testing.T) {
	parallel(t)
	pool := callersPool(t, setting(suiteDatabase(t, serverDSN(t)), "pool_max_conns", "2"))
	s := openTenant(t, pool, postgres.DefaultSchema)
	owner := durable.CreateOwner{Owner: "a", Mode: durable.EventHistory}
	created := make(chan error, 1)
	require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
		require.NoError(t, errorOf(tx.CreateOwner(ctx, owner)))
		require.NoError(t, errorOf(tx.PGX.Exec(ctx, "SELECT 1")))
		go func() { created <- errorOf(s.CreateOwner(t.Context(), owner)) }()
		backendtest.Await(t, "the wait beside the pool", func() bool {
			return s.LockWaiters() == 1 && lockWaits(t, dsnOf(s)) == 1 && pool.Stat().AcquiredConns() == 1
		})
		return pool.Ping(ctx)
	}))
	assert.NoError(t, <-created)
}

func TestServerThatRefusesTheConnectionBesideThePool(t *testing.T) {
	parallel(t)
	config, err := pgxpool.ParseConfig(setting(suiteDatabase(t, serverDSN(t)), "pool_max_conns", "2"))
	require.NoError(t, err)
	var isFull atomic.Bool
	config.BeforeConnect = func(context.Context, *pgx.ConnConfig) error {
		if isFull.Load() {
			return errors.New("too many connections")
		}
		return nil
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	s := openTenant(t, pool, postgres.DefaultSchema)
	exhaust(t, pool)()
	isFull.Store(true)
	crowd(t, 1, inTxOf(s), pool.Ping)
}

func TestCloseBeginsNoWaitingTransaction(t *testing.T) {
	parallel(t)
	pool := callersPool(t, setting(suiteDatabase(t, serverDSN(t)), "pool_max_conns", "1"))
	s := openTenant(t, pool, postgres.DefaultSchema)
	db := postgres.OpenDB(pool)
	defer db.Close()
	errBegun := errors.New("the transaction has begun")
	var others sync.WaitGroup
	defer others.Wait()
	require.NoError(t, s.InTx(t.Context(), func(context.Context, *postgres.Tx) error {
		others.Go(func() {
			err := s.InTx(t.Context(), func(context.Context, *postgres.Tx) error { return errBegun })
			assert.ErrorIs(t, err, store.ErrClosed)
		})
		others.Go(func() {
			err := s.OnSQL(db).InTx(t.Context(), func(context.Context, *postgres.SQLTx) error { return errBegun })
			assert.ErrorIs(t, err, store.ErrClosed)
		})
		backendtest.Await(t, "the waiting transactions", func() bool { return s.WaitingForSlots() == 2 })
		others.Go(func() { assert.NoError(t, s.Close()) })
		backendtest.Await(t, "the call of Close", s.IsClosed)
		return nil
	}))
}

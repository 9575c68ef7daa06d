package csgorm_test

import (
	"context"
	"math"
	"net"
	"strconv"
	"sync/atomic"
	"testing"

	csgorm "github.com/countersign/countersign/integrations/gorm"
	"github.com/countersign/countersign/internal/testing/acceptance"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	gormpostgres "gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
)

// A countingConn counts its writes. pgx makes one for each round trip.
type countingConn struct {
	net.Conn
	writes *atomic.Int64
}

func (c countingConn) Write(b []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(b)
}

// A countedShop is a new store on Postgres with a table of orders. It counts the round trips of GORM's connections.
type countedShop struct {
	db     *postgres.Store
	orm    *gorm.DB
	writes atomic.Int64
}

func newCountedShop(t *testing.T) *countedShop {
	at := acceptance.NewPlace(t, acceptance.Postgres)
	s := &countedShop{}
	config, err := pgxpool.ParseConfig(at.DSN)
	require.NoError(t, err)
	config.ConnConfig.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := (&net.Dialer{}).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return countingConn{conn, &s.writes}, nil
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	appDB := postgres.OpenDB(pool)
	t.Cleanup(func() { assert.NoError(t, appDB.Close()) })
	gormDB, err := gorm.Open(gormpostgres.New(gormpostgres.Config{Conn: appDB}))
	require.NoError(t, err)
	gormDB.Logger = logger.Discard
	s.orm = gormDB
	s.db, err = postgres.Open(t.Context(), at.DSN, &postgres.Options{Schema: at.Schema})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, s.db.Close()) })
	require.NoError(t, s.orm.Exec("CREATE TABLE orders (id text PRIMARY KEY)").Error)
	return s
}

func (s *countedShop) handle(t *testing.T, id string, handle func(context.Context, *csgorm.Tx) error) error {
	_, err := once.Do(t.Context(), csgorm.On(s.db, s.orm), once.Message{Handler: "place", ID: id}, func(ctx context.Context, tx *csgorm.Tx) (string, error) {
		return id, handle(ctx, tx)
	})
	return err
}

// roundTrips returns the fewest that a message takes whose handler creates so many orders, and records a typed job. The first
// messages prepare statements, and any can meet the ping of an idle connection.
func (s *countedShop) roundTrips(t *testing.T, prefix string, orders int) int {
	fewest := math.MaxInt
	for n := range 12 {
		id := prefix + strconv.Itoa(n)
		s.writes.Store(0)
		require.NoError(t, s.handle(t, id, func(ctx context.Context, tx *csgorm.Tx) error {
			for i := range orders {
				if err := create(tx.DB, id+"/"+strconv.Itoa(i)); err != nil {
					return err
				}
			}
			_, err := invoice.Record(ctx, tx, id, nil)
			return err
		}))
		fewest = min(fewest, int(s.writes.Load()))
	}
	return fewest
}

var invoice = occurrence.Define[string]("typed-invoice", occurrence.JobOptions{})

// docs/run/postgres.md lists these numbers.
func TestRoundTripsOnPostgres(t *testing.T) {
	s := newCountedShop(t)
	assert.Equal(t, 4, s.roundTrips(t, "a", 1), "the lock, the savepoint, the order, the commit")
	assert.Equal(t, 2, s.roundTrips(t, "a", 1), "a duplicate")
	assert.Equal(t, 8, s.roundTrips(t, "b", 3), "a release travels with the next savepoint")
	s.orm.SkipDefaultTransaction = true
	assert.Equal(t, 3, s.roundTrips(t, "c", 1), "without GORM's default transaction")
	s.orm = s.orm.Session(&gorm.Session{PrepareStmt: true})
	assert.Equal(t, 3, s.roundTrips(t, "d", 1), "with prepared statements")
}

// A orderWithHook calls a function inside GORM's default transaction, after its row is written.
type orderWithHook struct {
	ID    string
	after func(*gorm.DB) error
}

func (orderWithHook) TableName() string                { return "orders" }
func (o *orderWithHook) AfterCreate(tx *gorm.DB) error { return o.after(tx) }

// A hook's statement without parameters sets the guard inside of the write's savepoint, so the rollback takes it away.
func TestGuardOutlastsAFailedWrite(t *testing.T) {
	for ending, want := range map[string]struct {
		err    error
		orders []string
	}{
		"":       {nil, []string{"before"}},
		"COMMIT": {store.ErrTxDone, []string{}},
	} {
		s := newCountedShop(t)
		err := s.handle(t, "1", func(_ context.Context, tx *csgorm.Tx) error {
			require.NoError(t, create(tx.DB, "before"))
			require.ErrorIs(t, tx.DB.Create(&orderWithHook{ID: "undone", after: func(tx *gorm.DB) error {
				require.NoError(t, tx.Exec("SELECT 1").Error)
				return assert.AnError
			}}).Error, assert.AnError)
			if ending != "" {
				require.Error(t, tx.DB.Exec(ending).Error)
			}
			return nil
		})
		require.ErrorIs(t, err, want.err)
		var orders []string
		require.NoError(t, s.orm.Table("orders").Pluck("id", &orders).Error)
		assert.Equal(t, want.orders, orders)
	}
}

func TestWriteFailsAloneIfItsHookIgnoresAFailedStatement(t *testing.T) {
	s := newCountedShop(t)
	require.NoError(t, s.handle(t, "1", func(ctx context.Context, tx *csgorm.Tx) error {
		require.NoError(t, tx.Record(ctx, "ship", "kept", 1))
		require.Error(t, tx.DB.Create(&orderWithHook{ID: "undone", after: func(inner *gorm.DB) error {
			require.NoError(t, tx.Record(ctx, "ship", "undone", 1))
			require.Error(t, inner.Exec("SELECT 1 / ?", 0).Error)
			return nil
		}}).Error)
		return create(tx.DB, "after")
	}))
	var rows []string
	require.NoError(t, s.orm.Raw("SELECT id FROM orders UNION ALL SELECT idempotency_id FROM occurrences").Scan(&rows).Error)
	assert.ElementsMatch(t, []string{"after", "kept"}, rows)
}

// An earlyOrder calls a function inside GORM's default transaction, before its row is written.
type earlyOrder struct {
	ID     string
	before func() error
}

func (earlyOrder) TableName() string              { return "orders" }
func (o *earlyOrder) BeforeCreate(*gorm.DB) error { return o.before() }

// The savepoint is sent together with the store's look-ups, which change the setting for a moment.
func TestFailedWriteKeepsThePlannerSetting(t *testing.T) {
	s := newCountedShop(t)
	require.NoError(t, csgorm.On(s.db, s.orm).InTx(t.Context(), func(ctx context.Context, tx *csgorm.Tx) error {
		require.ErrorIs(t, tx.DB.Create(&earlyOrder{before: func() error {
			_, err := tx.LockMessage(ctx, once.Key{Handler: "place", ID: "1"})
			require.NoError(t, err)
			return assert.AnError
		}}).Error, assert.AnError)
		var setting string
		require.NoError(t, tx.DB.Raw("SHOW enable_sort").Scan(&setting).Error)
		assert.Equal(t, "on", setting)
		return nil
	}))
}

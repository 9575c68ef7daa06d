package stack_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"net"
	"net/url"
	"testing"
	"time"

	"github.com/XSAM/otelsql"
	"github.com/countersign/countersign/internal/testing/acceptance"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	_ "github.com/lib/pq"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/uptrace/bun/driver/pgdriver"
)

// patience only guards against a hang.
const patience = time.Minute

// An opener opens a handle with one driver.
type opener func(dsn string) (*sql.DB, error)

func openPGX(dsn string) (*sql.DB, error)     { return sql.Open("pgx", dsn) }
func openOtelSQL(dsn string) (*sql.DB, error) { return otelsql.Open("pgx", dsn) }
func openPQ(dsn string) (*sql.DB, error)      { return sql.Open("postgres", dsn) }
func openWrapped(dsn string) (*sql.DB, error) { return sql.Open("wrapped", dsn) }

func openPGDriver(dsn string) (*sql.DB, error) {
	return sql.OpenDB(pgdriver.NewConnector(pgdriver.WithDSN(dsn), pgdriver.WithTimeout(patience))), nil
}

// A poolOwner is the connector of postgres.OpenDB, whose pool closes with the handle.
type poolOwner struct {
	driver.Connector
	pool *pgxpool.Pool
}

func (o poolOwner) Close() error {
	o.pool.Close()
	return nil
}

func onOwnPool(open func(driver.Connector) *sql.DB) opener {
	return func(dsn string) (*sql.DB, error) {
		pool, err := pgxpool.New(context.Background(), dsn)
		if err != nil {
			return nil, err
		}
		handle := open(poolOwner{postgres.Connector(pool), pool})
		handle.SetMaxIdleConns(0)
		return handle, nil
	}
}

var openOurs = onOwnPool(sql.OpenDB)

var drivers = map[string]opener{
	"OpenDB": openOurs, "otelsql_on_Connector": onOwnPool(func(c driver.Connector) *sql.DB { return otelsql.OpenDB(c) }),
	"pgx": openPGX, "otelsql": openOtelSQL, "pq": openPQ, "pgdriver": openPGDriver, "wrapped": openWrapped,
}

// runRecipe runs the recipe of a library on a handle of postgres.OpenDB, and on one of the library's usual driver.
func runRecipe(t *testing.T, usual opener, start func(db *postgres.Store, handle *sql.DB) consumer) {
	t.Run("OpenDB", func(t *testing.T) { runAcceptance(t, openOurs, start) })
	t.Run("usual driver", func(t *testing.T) {
		tier.Thorough(t)
		runAcceptance(t, usual, start)
	})
}

func onEachDriver(t *testing.T, test func(*testing.T, opener)) {
	t.Parallel()
	for name, open := range drivers {
		t.Run(name, func(t *testing.T) { test(t, open) })
	}
}

// wrappedDriver hides pgx's connection and its types of arguments, as some wrappers for tracing do.
type wrappedDriver struct{}

type contextConn interface {
	driver.Conn
	driver.ConnBeginTx
	driver.ExecerContext
	driver.QueryerContext
	driver.SessionResetter
}

func (wrappedDriver) Open(dsn string) (driver.Conn, error) {
	conn, err := stdlib.GetDefaultDriver().Open(dsn)
	if err != nil {
		return nil, err
	}
	return struct{ contextConn }{conn.(contextConn)}, nil
}

func init() { sql.Register("wrapped", wrappedDriver{}) }

// urlOf returns a connection string that every driver can read.
func urlOf(t *testing.T, at acceptance.Place) *url.URL {
	config, err := pgx.ParseConfig(at.DSN)
	require.NoError(t, err)
	return &url.URL{
		Scheme:   "postgres",
		User:     url.UserPassword(config.User, config.Password),
		Host:     net.JoinHostPort(config.Host, fmt.Sprint(config.Port)),
		Path:     config.Database,
		RawQuery: "sslmode=disable&search_path=" + at.Schema,
	}
}

func openHandle(t *testing.T, open opener, dsn *url.URL) *sql.DB {
	handle, err := open(dsn.String())
	require.NoError(t, err)
	t.Cleanup(func() { _ = handle.Close() }) // some drivers report the connections that a test has cut
	return handle
}

func openStore(t *testing.T, at acceptance.Place, options postgres.Options) *postgres.Store {
	options.Schema = at.Schema
	options.BusyTimeout = patience
	db, err := postgres.Open(t.Context(), at.DSN, &options)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

// A shop is a store and an application's handle on one schema.
type shop struct {
	at     acceptance.Place
	db     *postgres.Store
	handle *sql.DB
}

func newShop(t *testing.T, open opener, options postgres.Options) shop {
	at := acceptance.NewPlace(t, acceptance.Postgres)
	s := shop{at: at, db: openStore(t, at, options), handle: openHandle(t, open, urlOf(t, at))}
	_, err := s.handle.ExecContext(t.Context(), "CREATE TABLE orders (id text PRIMARY KEY)")
	require.NoError(t, err)
	return s
}

// takeOrders deletes all orders, and returns how many there were.
func (s shop) takeOrders(t *testing.T) int {
	tag, err := s.db.Pool().Exec(t.Context(), "DELETE FROM orders")
	require.NoError(t, err)
	return int(tag.RowsAffected())
}

// A consumer handles one delivery of a message.
type consumer func(ctx context.Context, msg once.Message, handle acceptance.Handler) (string, error)

func runAcceptance(t *testing.T, open opener, start func(db *postgres.Store, handle *sql.DB) consumer) {
	acceptance.Run(t, acceptance.Postgres, func(t *testing.T, at acceptance.Place) acceptance.Service {
		handle := openHandle(t, open, urlOf(t, at))
		consume := start(openStore(t, at, postgres.Options{}), handle)
		return acceptance.Service{DB: handle, Deliver: func(ctx context.Context, id string, handle acceptance.Handler) (string, error) {
			return consume(ctx, once.Message{Handler: "place", ID: id}, handle)
		}}
	})
}

// inserting returns a transaction whose rows are written by the library under test.
func inserting(tx *sql.Tx, insert func(ctx context.Context, id string) error) acceptance.Tx {
	with := acceptance.OnSQL(tx)
	with.Insert = insert
	return with
}

// registerTrigger records the first job of the trigger "ship", which takes other steps than the next ones.
func (s shop) registerTrigger(t *testing.T) {
	require.NoError(t, s.db.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error { return tx.Record(ctx, "ship", "first", 1) }))
}

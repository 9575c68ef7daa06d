package readmodels

import (
	"context"
	"database/sql"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/bench/internal/meter"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
)

const (
	postgresVariable = "COUNTERSIGN_TEST_POSTGRES_DSN"
	poolSize         = 20
	distance         = 1500 * time.Microsecond
)

// A database belongs to one side of a comparison.
type database struct {
	Kind string // sqlite or postgres
	Name string // of the file, or of the database on the server

	meter *meter.Postgres // only on Postgres, in the process that has created the database
}

func onEachKind(b *testing.B, run func(b *testing.B, kind string)) {
	for _, kind := range []string{"sqlite", "postgres"} {
		b.Run(kind, func(b *testing.B) { run(b, kind) })
	}
}

// newDatabase creates a database with the table of the read model, and that for a baseline's cursor.
func newDatabase(b *testing.B, kind string) database {
	d := database{Kind: kind, Name: filepath.Join(b.TempDir(), "shop.db")}
	if kind == "postgres" {
		if os.Getenv(postgresVariable) == "" {
			b.Skip(postgresVariable, "names no server")
		}
		created, err := meter.NewPostgres(b.Context(), os.Getenv(postgresVariable))
		must(b, err)
		b.Cleanup(func() { must(b, created.Drop()) })
		d.Name = created.Config().ConnConfig.Database
		d.meter = created
	}
	d.exec(b, "CREATE TABLE sales (cart text, cents int); CREATE TABLE cursors (seq bigint); INSERT INTO cursors VALUES (0)")
	return d
}

func (d database) exec(t testing.TB, statements string) {
	db := d.openSQL(t)
	defer db.Close()
	_, err := db.ExecContext(t.Context(), statements)
	must(t, err)
}

// updateStatistics does for a filled database what autovacuum would soon do.
func (d database) updateStatistics(t testing.TB) {
	if d.Kind == "postgres" {
		d.exec(t, "ANALYZE") //nolint:misspell // SQL
	}
}

// takeSales empties the read model, and fails unless it had a row for each event.
func (d database) takeSales(t testing.TB, events int) {
	db := d.openSQL(t)
	defer db.Close()
	var rows int
	must(t, db.QueryRowContext(t.Context(), "SELECT count(*) FROM sales").Scan(&rows))
	if rows != events {
		t.Fatalf("the read model has %d rows for %d events", rows, events)
	}
	_, err := db.ExecContext(t.Context(), map[string]string{"sqlite": "DELETE FROM sales", "postgres": "TRUNCATE sales"}[d.Kind])
	must(t, err)
}

// openSQL returns a pool whose commits are as durable as the store's. The caller closes it.
func (d database) openSQL(t testing.TB) *sql.DB {
	if d.Kind == "postgres" {
		return stdlib.OpenDB(*d.postgresConfig(t).ConnConfig)
	}
	db, err := sql.Open("sqlite", d.Name+"?_pragma=busy_timeout(60000)&_pragma=journal_mode(WAL)&_pragma=synchronous(FULL)")
	must(t, err)
	return db
}

func (d database) openStore(t testing.TB) *store.Database {
	open := func() (*store.Database, error) {
		if d.Kind == "sqlite" {
			return store.Any(sqlite.Open(t.Context(), d.Name, nil))
		}
		pool, err := pgxpool.NewWithConfig(t.Context(), d.postgresConfig(t))
		must(t, err)
		t.Cleanup(pool.Close)
		must(t, postgres.Migrate(t.Context(), pool, nil))
		return store.Any(postgres.New(t.Context(), pool, nil))
	}
	db, err := open()
	must(t, err)
	t.Cleanup(func() { must(t, db.Close()) })
	return db
}

func (d database) postgresConfig(t testing.TB) *pgxpool.Config {
	config, err := pgxpool.ParseConfig(os.Getenv(postgresVariable))
	must(t, err)
	config.MaxConns, config.ConnConfig.Database = poolSize, d.Name
	config.ConnConfig.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return delayedConn{conn}, nil
	}
	return config
}

// isDistant delays all connections to Postgres.
var isDistant atomic.Bool

// roundTrips counts those of all connections to Postgres, except the meter's.
var roundTrips atomic.Int64

// A delayedConn counts and delays each write, because the driver makes one for each round trip.
type delayedConn struct{ net.Conn }

func (c delayedConn) Write(data []byte) (int, error) {
	roundTrips.Add(1)
	if isDistant.Load() {
		time.Sleep(distance)
	}
	return c.Conn.Write(data)
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

package databases_test

import (
	"database/sql"
	"fmt"
	"net/url"
	"os"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/sqlitetemplate"
	"github.com/countersign/countersign/internal/testing/harness/reuse"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestMain(m *testing.M) { os.Exit(reuse.Main(m)) }

// patience only ends a test that hangs.
const patience = 5 * time.Minute

// These functions return an empty store, with a table or collection "rows" that has a unique key.

func onSQLite(t *testing.T) *sqlite.Store {
	t.Helper()
	db, err := sqlite.Open(t.Context(), sqlitetemplate.NewFile(t), &sqlite.Options{BusyTimeout: patience})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	_, err = db.DB().ExecContext(t.Context(), "CREATE TABLE rows (v TEXT PRIMARY KEY)")
	require.NoError(t, err)
	return db
}

func onPostgres(t *testing.T, connections int) *postgres.Store {
	t.Helper()
	return onPostgresWithTimeout(t, connections, patience)
}

func onPostgresWithTimeout(t *testing.T, connections int, busyTimeout time.Duration) *postgres.Store {
	t.Helper()
	dsn, err := url.Parse(reuse.PostgresAddress(t))
	require.NoError(t, err)
	q := dsn.Query()
	q.Set("pool_max_conns", fmt.Sprint(connections))
	dsn.RawQuery = q.Encode()
	db, err := postgres.Open(t.Context(), dsn.String(), &postgres.Options{BusyTimeout: busyTimeout})
	require.NoError(t, err)
	closeAtEnd(t, db)
	_, err = db.Pool().Exec(t.Context(), "CREATE TABLE rows (v text PRIMARY KEY)")
	require.NoError(t, err)
	return db
}

func onMongo(t *testing.T) *mongo.Store {
	t.Helper()
	server, name := reuse.MongoDatabase(t)
	db, err := mongo.Open(t.Context(), server, &mongo.Options{Database: name, BusyTimeout: patience})
	require.NoError(t, err)
	closeAtEnd(t, db)
	require.NoError(t, db.Database().CreateCollection(t.Context(), "rows"))
	return db
}

func onSQL(t *testing.T, connections int) (*postgres.Store, postgres.SQLStore) {
	db := onPostgres(t, connections+1)
	return db, db.OnSQL(openSQL(t, db, connections))
}

func openSQL(t *testing.T, db *postgres.Store, connections int) *sql.DB {
	app := stdlib.OpenDBFromPool(db.Pool())
	app.SetMaxOpenConns(connections)
	t.Cleanup(func() { _ = app.Close() })
	return app
}

func closeAtEnd(t *testing.T, db interface{ Close() error }) {
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
}

func countSQLite(t *testing.T, db *sqlite.Store) (n int) {
	t.Helper()
	require.NoError(t, db.DB().QueryRowContext(t.Context(), "SELECT count(*) FROM rows").Scan(&n))
	return n
}

func countPostgres(t *testing.T, db *postgres.Store) (n int) {
	t.Helper()
	require.NoError(t, db.Pool().QueryRow(t.Context(), "SELECT count(*) FROM rows").Scan(&n))
	return n
}

func id(n int) once.Message { return once.Message{Handler: "handler", ID: fmt.Sprint(n)} }

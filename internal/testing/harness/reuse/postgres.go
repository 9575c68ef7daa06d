package reuse

import (
	"context"
	"net/url"
	"strings"
	"testing"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
)

var postgresPool = &pool{kind: serverenv.Postgres, create: createOnPostgres, empty: emptyOnPostgres, drop: dropOnPostgres}

// Postgres is like postgrestest.New, with a borrowed database. The test may create its own tables in the schema public.
func Postgres(t testing.TB) *countersigntest.Database[*postgres.Store] {
	t.Helper()
	address := PostgresAddress(t)
	return countersigntest.New(t, func(ctx context.Context, o countersigntest.Options) (*postgres.Store, error) {
		return postgres.Open(ctx, address, &postgres.Options{Clock: o.Clock, Faults: o.Faults})
	})
}

// PostgresAddress borrows a database, and returns its connection string.
func PostgresAddress(t testing.TB) string {
	t.Helper()
	return withDatabase(postgresPool.borrow(t))
}

func createOnPostgres(ctx context.Context, server, name string) error {
	if err := execute(ctx, server, "CREATE DATABASE "+name+" TEMPLATE template0 ENCODING 'UTF8'"); err != nil {
		return err
	}
	s, err := postgres.Open(ctx, withDatabase(server, name), nil)
	if err != nil {
		return err
	}
	return s.Close()
}

// emptyScript first ends the other sessions, because one that a test has left could still commit or hold a lock. It
// also deletes the store's id, so the next store gets a new one.
const emptyScript = `DO $$
DECLARE
	name text;
BEGIN
	LOOP
		PERFORM pg_terminate_backend(pid) FROM pg_stat_activity
			WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid();
		EXIT WHEN NOT FOUND;
		PERFORM pg_sleep(0.005), pg_stat_clear_snapshot();
	END LOOP;
	DROP SCHEMA public CASCADE;
	CREATE SCHEMA public;
	FOR name IN SELECT tablename FROM pg_tables WHERE schemaname = 'countersign' AND tablename <> 'schema_versions' LOOP
		EXECUTE format('DELETE FROM countersign.%I', name);
	END LOOP;
END $$`

func emptyOnPostgres(ctx context.Context, server, name string) error {
	return execute(ctx, withDatabase(server, name), emptyScript)
}

func dropOnPostgres(ctx context.Context, server, name string) error {
	return execute(ctx, server, "DROP DATABASE IF EXISTS "+name+" WITH (FORCE)")
}

func execute(ctx context.Context, address, statement string) error {
	conn, err := pgx.Connect(ctx, address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	_, err = conn.Exec(ctx, statement)
	return err
}

// withDatabase returns a connection string with another database.
func withDatabase(server, name string) string {
	u, err := url.Parse(server)
	if err != nil || !strings.HasPrefix(u.Scheme, "postgres") {
		return server + " dbname=" + name // the last keyword counts
	}
	u.Path = "/" + name
	return u.String()
}

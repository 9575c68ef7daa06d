package postgrestest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
)

// New creates an empty database on a server, and drops it when the test ends. The connection string is a URL or a
// list of keywords, and its user must be allowed to create databases.
//
// If it is empty, the variable COUNTERSIGN_TEST_POSTGRES_DSN has it. If that is not set either, the test is
// skipped, or fails if COUNTERSIGN_TEST_REQUIRE lists "postgres" or an unknown name.
func New(t testing.TB, server string) *countersigntest.Database[*postgres.Store] {
	t.Helper()
	if server == "" {
		server = serverenv.Postgres.Address(t)
	}
	name := fmt.Sprintf("countersign_test_%016x", rand.Uint64())
	if err := exec(server, "CREATE DATABASE "+name+" TEMPLATE template0 ENCODING 'UTF8'"); err != nil {
		t.Fatalf("postgrestest: create a database: %v", err)
	}
	t.Cleanup(func() {
		if err := exec(server, "DROP DATABASE "+name+" WITH (FORCE)"); err != nil {
			t.Errorf("postgrestest: drop the database: %v", err)
		}
	})
	return countersigntest.New(t, func(ctx context.Context, o countersigntest.Options) (*postgres.Store, error) {
		return postgres.Open(ctx, withDatabase(server, name), &postgres.Options{Clock: o.Clock, Faults: o.Faults})
	})
}

func exec(server, statement string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	conn, err := pgx.Connect(ctx, server)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	_, err = conn.Exec(ctx, statement)
	return err
}

// withDatabase returns the connection string with another database. pgx has parsed it before.
func withDatabase(server, name string) string {
	u, err := url.Parse(server)
	if err != nil || !strings.HasPrefix(u.Scheme, "postgres") {
		return server + " dbname=" + name // the last keyword counts
	}
	u.Path = "/" + name
	return u.String()
}

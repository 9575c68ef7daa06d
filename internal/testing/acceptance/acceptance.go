// Package acceptance is the test that every integration with an ORM, a driver or a router must pass:
// whatever happens to a delivery, each row exists once, and no stored success lacks its rows.
//
// It registers no driver, because those of SQLite exclude each other.
package acceptance

import (
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"net/url"
	"path/filepath"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A Kind is a kind of database.
type Kind string

// The kinds.
const (
	Postgres Kind = "postgres"
	SQLite   Kind = "sqlite"
)

// A Place is where a service keeps its tables and the store's.
type Place struct {
	Kind   Kind
	DSN    string // the path of a SQLite file, or a connection string whose search_path is Schema
	Schema string // for the options of the Postgres store
}

// A Service handles messages through the integration under test.
type Service struct {
	// DB is for creating tables and counting rows.
	DB *sql.DB
	// Deliver delivers a message one time. A nil error says that the sender saw a success. It may pass on
	// a panic of the handler, and is called concurrently.
	Deliver func(ctx context.Context, id string, handle Handler) (answer string, err error)
}

// A Handler is what a service runs in its transaction.
type Handler func(ctx context.Context, tx Tx) (answer string, err error)

// A Tx is a handler's transaction, as the library under test offers it.
type Tx struct {
	Insert   func(ctx context.Context, id string) error // adds a row to the table orders (id text)
	Exec     func(ctx context.Context, statement string) error
	Rollback func()
}

// OnSQL returns the Tx of plain database/sql.
func OnSQL(tx *sql.Tx) Tx {
	return Tx{
		Insert: func(ctx context.Context, id string) error {
			_, err := tx.ExecContext(ctx, "INSERT INTO orders (id) VALUES ($1)", id)
			return err
		},
		Exec: func(ctx context.Context, statement string) error {
			_, err := tx.ExecContext(ctx, statement)
			return err
		},
		Rollback: func() { _ = tx.Rollback() },
	}
}

// Run runs all cases on a new database. Call it at most once in a test or subtest: it starts that
// test again in another process, which opens the same place and is killed.
func Run(t *testing.T, kind Kind, open func(t *testing.T, at Place) Service) {
	t.Helper()
	if at, isChild := placeOfParent(t); isChild {
		suite{Service: open(t, at)}.deliverUntilKilled(t)
		return
	}
	at := NewPlace(t, kind)
	s := suite{Service: open(t, at), at: at, test: t.Name()}
	for _, statement := range []string{
		"CREATE TABLE orders (id text)", // without a key, which would hide a second insert
		"CREATE TABLE accounts (id integer PRIMARY KEY, balance integer)",
		"INSERT INTO accounts VALUES (0, 0), (1, 0)",
	} {
		_, err := s.DB.ExecContext(t.Context(), statement)
		require.NoError(t, err)
	}
	t.Run("redelivery", s.redelivery)
	t.Run("error", s.handlerError)
	t.Run("panic", s.handlerPanic)
	t.Run("deadlock", s.deadlock)
	t.Run("deferred rollback", s.deferredRollback)
	t.Run("kill", s.kill)
}

// NewPlace returns an empty place, and removes it when the test ends.
func NewPlace(t *testing.T, kind Kind) Place {
	t.Helper()
	if kind == SQLite {
		return Place{Kind: kind, DSN: filepath.Join(t.TempDir(), "shop.db")}
	}
	server := serverenv.Postgres.Address(t)
	schema := fmt.Sprintf("acceptance_%x", rand.Uint64())
	conn, err := pgx.Connect(t.Context(), server)
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := conn.Exec(context.Background(), "DROP SCHEMA "+schema+" CASCADE")
		assert.NoError(t, err)
		assert.NoError(t, conn.Close(context.Background()))
	})
	_, err = conn.Exec(t.Context(), "CREATE SCHEMA "+schema)
	require.NoError(t, err)
	return Place{Kind: kind, DSN: withSearchPath(server, schema), Schema: schema}
}

func withSearchPath(server, schema string) string {
	u, err := url.Parse(server)
	if err != nil || !strings.HasPrefix(u.Scheme, "postgres") {
		return server + " search_path=" + schema
	}
	u.RawQuery = strings.TrimPrefix(u.RawQuery+"&search_path="+schema, "&")
	return u.String()
}

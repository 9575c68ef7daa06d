package sqlite_test

import (
	"context"
	"database/sql"
	"errors"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/require"
)

func TestConformance(t *testing.T) {
	tier.Slow(t)
	backendtest.RunDatabaseCases(t, harness())
}

func TestFixtures(t *testing.T) {
	storetest.RunGroups(t, harness(), backendtest.FixtureGroup)
}

func TestConcurrentConformance(t *testing.T) {
	backendtest.RunConcurrentCases(t, harness())
}

func harness() storetest.Harness {
	return backendtest.WithSQLiteRows(storetest.Harness{
		Supports: backendtest.Features,
		New: func(t storetest.T) storetest.Opener {
			path := migratedFile(t)
			return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
				return sqlite.Open(ctx, path, &sqlite.Options{Clock: o.Clock, Faults: o.Faults, Telemetry: o.Telemetry, Keys: o.Keys, BusyTimeout: patience})
			}
		},
		Plant: func(ctx context.Context, b storetest.Backend, img durable.Image) error {
			return engine.Plant(ctx, b.(*sqlite.Store).Store, img)
		},
		Faults:   true,
		Parallel: true,
		Rounds:   backendtest.Limit(3),
	}, sqlOf)
}

func sqlOf(tx store.Backend) *sql.Tx { return tx.(*sqlite.Tx).SQL }

// patience is the busy timeout of tests with many writers on a slow machine.
const patience = time.Minute

// TestConformanceThroughTx sends the suite's transactions in transactions of the caller's.
func TestConformanceThroughTx(t *testing.T) {
	tier.Slow(t)
	h := backendtest.WithSQLiteRows(storetest.Harness{
		Parallel: true,
		Rounds:   backendtest.Limit(2),
		New: func(t storetest.T) storetest.Opener {
			path := migratedFile(t)
			return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
				s, err := sqlite.Open(ctx, path, &sqlite.Options{Clock: o.Clock, BusyTimeout: patience})
				return callersTx{s}, err
			}
		},
	}, sqlOf)
	// The store has no hooks on a caller's connection, so after a rollback it can't stop the caller's own statements.
	h.Endings = nil
	backendtest.RunCases(t, h, backendtest.RandomTransactions, backendtest.FlowRequests, backendtest.LimitRequests, backendtest.RowsInOnceIn)
}

// TestConformanceOnCallersHandle runs on a handle that the store was given, with
// another prefix: one that looks like the names of other tables.
func TestConformanceOnCallersHandle(t *testing.T) {
	tier.Thorough(t)
	const prefix = "inbox_receipts_"
	backendtest.RunCases(t, storetest.Harness{
		Parallel: true,
		Rounds:   5,
		New: func(t storetest.T) storetest.Opener {
			path := filepath.Join(t.TempDir(), "app.db")
			first := callersDB(t, path)
			if err := runMigrations(first, prefix); err != nil {
				t.Fatalf("migrate: %v", err)
			}
			return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
				db := callersDB(t, path)
				s, err := sqlite.New(ctx, db, &sqlite.Options{Clock: o.Clock, Prefix: prefix, BusyTimeout: patience})
				return closingBoth{s, db}, err
			}
		},
	}, "random")
}

// closingBoth closes the caller's handle after the store, as a program does. The suite would take that handle for a leak.
type closingBoth struct {
	*sqlite.Store
	handle *sql.DB
}

func (s closingBoth) Close() error { return errors.Join(s.Store.Close(), s.handle.Close()) }

// template is a file with the tables of the store and one of the user's, and without the id of a store.
var template struct {
	sync.Once
	content []byte
}

// migratedFile returns the path of a copy of the template. That is faster than the migrations.
func migratedFile(t storetest.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "countersign.db")
	template.Do(func() {
		db := callersDB(t, path)
		require.NoError(t, runMigrations(db, sqlite.DefaultPrefix))
		_, err := db.Exec(backendtest.CreateSQLiteRows)
		require.NoError(t, err)
		require.NoError(t, db.Close())
		content, err := os.ReadFile(path)
		require.NoError(t, err)
		template.content = content
	})
	require.NoError(t, os.WriteFile(path, template.content, 0o600))
	return path
}

// callersDB is a handle as a caller would open it. It is closed with the test.
func callersDB(t storetest.T, path string) *sql.DB {
	t.Helper()
	db, err := sql.Open("sqlite", (&url.URL{Scheme: "file", Path: uriPath(path), RawQuery: "_pragma=journal_mode(WAL)&_pragma=busy_timeout(60000)"}).String())
	if err != nil {
		t.Fatalf("open: %v", err)
	}
	t.Cleanup(func() { _ = db.Close() })
	return db
}

// uriPath returns an absolute path as a file: URI has it, which on Windows is /C:/folder/shop.db.
func uriPath(path string) string { return "/" + strings.TrimPrefix(filepath.ToSlash(path), "/") }

// runMigrations does what those do who run the schema's steps themselves.
func runMigrations(db *sql.DB, prefix string) error {
	steps, err := sqlite.MigrationsWithPrefix(prefix)
	if err != nil {
		return err
	}
	for _, step := range steps {
		tx, err := db.Begin()
		if err != nil {
			return err
		}
		if _, err := tx.Exec(step.SQL); err != nil {
			return errors.Join(err, tx.Rollback())
		}
		if err := tx.Commit(); err != nil {
			return err
		}
	}
	return nil
}

// TestDriver checks what the engine needs of the database.
func TestDriver(t *testing.T) { runDriverCases(t, 0) }

// Under a limit, reads take another path: through the transactions and statements of database/sql.
func TestDriverOnALimitedPool(t *testing.T) { runDriverCases(t, 3) }

func runDriverCases(t *testing.T, maxConnections int) {
	tier.Slow(t)
	storetest.RunDriver(t, func(t *testing.T) storetest.OpenDriver {
		if maxConnections > 0 {
			backendtest.SampleDriverCases(t, "queries_follow_their_options", "reads_of_one_call_stay_apart",
				"memory_is_not_shared", "contexts_are_checked", "only_commits_are_seen", "reads_are_one_state")
		}
		path := migratedFile(t)
		return func(ctx context.Context) (driver.Driver, error) {
			s, err := sqlite.Open(ctx, path, &sqlite.Options{BusyTimeout: patience})
			if err != nil {
				return nil, err
			}
			t.Cleanup(func() { _ = s.Close() })
			s.DB().SetMaxOpenConns(maxConnections)
			return engine.DriverOf(s.Store), nil
		}
	})
}

// callersTx is a store whose transactions are the caller's.
type callersTx struct{ *sqlite.Store }

func (s callersTx) Atomically(ctx context.Context, body func(context.Context, store.Backend) error) error {
	tx, err := s.DB().BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }() // does nothing after a commit
	bound := s.Tx(tx)
	if err := body(ctx, bound); err != nil {
		return err
	}
	if err := tx.Commit(); err != nil {
		return err
	}
	bound.Committed()
	return nil
}

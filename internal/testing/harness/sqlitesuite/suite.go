// Package sqlitesuite tests package sqlitedb on the handles of one SQLite driver. The drivers that the
// library does not depend on run it in the module internal/testing/suites/sqlitedrivers.
package sqlitesuite

import (
	"context"
	"database/sql"
	"path/filepath"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/require"
)

// A Driver opens a file as an application does, with foreign keys and a long busy timeout.
type Driver func(path string) (*sql.DB, error)

// patience is the busy timeout of tests with many writers on a slow machine.
const patience = time.Minute

// Run runs all tests. Of package storetest it runs what a driver can affect: transactions, and under make thorough also how each
// type of value is sent and read.
func Run(t *testing.T, d Driver) {
	RunTransactions(t, d)
	t.Run("values come back unchanged", d.readValues)
	t.Run("new_jobs", func(t *testing.T) {
		db := d.migrated(t)
		backendtest.NewJobs{Store: newStore(t, db, patience), SQL: db, Name: sqlitedb.DefaultPrefix + "new_jobs"}.Run(t)
	})
	t.Run("storetest", func(t *testing.T) {
		storetest.RunGroups(t, d.harness(), "transactions", "once", "rows")
		if tier.IsThorough() {
			backendtest.RunCases(t, d.harness(), backendtest.RandomTransactions, "concurrency")
			storetest.RunDriver(t, d.newDatabase)
		}
	})
}

// readValues reads blobs of several rows, whose memory a driver may use again, and a text that it
// may take for a time.
func (d Driver) readValues(t *testing.T) {
	const owner = "2026-01-02T03:04:05Z"
	s := newStore(t, d.migrated(t), patience)
	commit := commitOf(owner)
	for _, text := range []string{"first", "other", "\x00\xff"} {
		commit.State.AppendEvents = append(commit.State.AppendEvents, durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(text)})
	}
	_, err := s.CommitOwner(t.Context(), commit)
	require.NoError(t, err)
	records, err := s.ReadHistory(t.Context(), durable.ReadHistory{Owner: owner})
	require.NoError(t, err)
	require.Len(t, records, len(commit.State.AppendEvents))
	for i, want := range commit.State.AppendEvents {
		require.Equal(t, string(want.Bytes), string(records[i].Payload.Bytes))
	}
}

func (d Driver) harness() storetest.Harness {
	return backendtest.WithSQLiteRows(storetest.Harness{
		Supports: backendtest.Features,
		New: func(t storetest.T) storetest.Opener {
			db := d.migrated(t)
			_, err := db.ExecContext(t.Context(), backendtest.CreateSQLiteRows)
			require.NoError(t, err)
			return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
				return sqlitedb.New(ctx, db, &sqlitedb.Options{Clock: o.Clock, Faults: o.Faults, Telemetry: o.Telemetry, Keys: o.Keys, BusyTimeout: patience})
			}
		},
		Plant: func(ctx context.Context, b storetest.Backend, img durable.Image) error {
			return engine.Plant(ctx, b.(*sqlitedb.Store).Store, img)
		},
		Faults:   true,
		Parallel: true,
		Rounds:   5,
	}, func(tx store.Backend) *sql.Tx { return tx.(*sqlitedb.Tx).SQL })
}

func (d Driver) newDatabase(t *testing.T) storetest.OpenDriver {
	db := d.migrated(t)
	return func(context.Context) (driver.Driver, error) {
		return engine.DriverOf(newStore(t, db, patience).Store), nil
	}
}

// migrated returns a handle on a new file with the library's tables. It is closed with the test.
func (d Driver) migrated(t storetest.T) *sql.DB {
	t.Helper()
	db, err := d(filepath.ToSlash(filepath.Join(t.TempDir(), "app.db")))
	if err != nil {
		t.Fatalf("open: %v", err)
	}
	t.Cleanup(func() { _ = db.Close() })
	if err := sqlitedb.Migrate(t.Context(), db, &sqlitedb.Options{BusyTimeout: patience}); err != nil {
		t.Fatalf("migrate: %v", err)
	}
	return db
}

func newStore(t *testing.T, db *sql.DB, busyTimeout time.Duration) *sqlitedb.Store {
	t.Helper()
	var s *sqlitedb.Store
	require.NoError(t, backendtest.WhileBusy(func() (err error) {
		s, err = sqlitedb.New(t.Context(), db, &sqlitedb.Options{BusyTimeout: busyTimeout})
		return err
	}))
	t.Cleanup(func() { _ = s.Close() })
	return s
}

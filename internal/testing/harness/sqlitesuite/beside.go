package sqlitesuite

import (
	"context"
	"database/sql"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// RunBeside tests Open in a process that has modernc's driver and another copy of SQLite, which is registered as other.
func RunBeside(t *testing.T, other string) {
	needLinux(t)
	t.Run("the other driver is first", func(t *testing.T) { refuseOpen(t, other) })
	t.Run("no file is shared", func(t *testing.T) { acceptOthers(t, other) })
}

func needLinux(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux tells who has a file open")
	}
}

// connect returns a handle that keeps its connection open.
func connect(t *testing.T, driver, path, journalMode string) *sql.DB {
	db, err := sql.Open(driver, "file:"+path+"?_synchronous=FULL&_pragma=synchronous(FULL)") // one for each driver
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() })
	for _, statement := range []string{"PRAGMA journal_mode = " + journalMode, "CREATE TABLE IF NOT EXISTS orders (id)"} {
		_, err := db.ExecContext(t.Context(), statement)
		require.NoError(t, err)
	}
	return db
}

func write(t *testing.T, s *sqlitedb.Store) error {
	return s.InTx(t.Context(), func(ctx context.Context, tx *sqlitedb.Tx) error {
		_, err := tx.SQL.ExecContext(ctx, "CREATE TABLE IF NOT EXISTS notes (text)")
		return err
	})
}

func assertNamesNew(t *testing.T, err error) {
	t.Helper()
	assert.ErrorIs(t, err, countersign.ErrMalformed)
	assert.ErrorContains(t, err, "Migrate and New")
}

func refuseOpen(t *testing.T, other string) {
	for _, journalMode := range []string{"WAL", "DELETE"} {
		t.Run(journalMode, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "app.db")
			link := filepath.Join(t.TempDir(), "link.db")
			require.NoError(t, os.Symlink(path, link))
			app := connect(t, other, path, journalMode)
			_, err := sqlitedb.Open(t.Context(), link, nil)
			assertNamesNew(t, err)
			if journalMode == "WAL" {
				_, err = sqlitedb.Open(t.Context(), path+"?mode=ro", nil)
				assertNamesNew(t, err)
			}

			require.NoError(t, sqlitedb.Migrate(t.Context(), app, nil))
			s, err := sqlitedb.New(t.Context(), app, nil)
			require.NoError(t, err)
			require.NoError(t, write(t, s))
			require.NoError(t, s.Close())

			require.NoError(t, app.Close())
			s, err = sqlitedb.Open(t.Context(), path, nil)
			require.NoError(t, err, "the other driver has closed the file")
			require.NoError(t, s.Close())
		})
	}
}

// RunBefore is like [RunBeside], for a driver that opens the file after the store.
func RunBefore(t *testing.T, other string) {
	needLinux(t)
	path := filepath.Join(t.TempDir(), "app.db")
	s, err := sqlitedb.Open(t.Context(), path, nil)
	require.NoError(t, err)
	defer func() { _ = s.Close() }()
	require.NoError(t, write(t, s))
	connect(t, other, path, "WAL")
	for began := time.Now(); err == nil && time.Since(began) < 2*time.Minute; time.Sleep(10 * time.Millisecond) {
		err = write(t, s)
	}
	assertNamesNew(t, err)
}

func acceptOthers(t *testing.T, other string) {
	connect(t, other, filepath.Join(t.TempDir(), "other.db"), "WAL")
	for _, journalMode := range []string{"WAL", "DELETE", ""} {
		created, err := os.CreateTemp(t.TempDir(), "app") // it stays open, as in many tests
		require.NoError(t, err)
		t.Cleanup(func() { _ = created.Close() })
		if journalMode != "" {
			connect(t, "sqlite", created.Name(), journalMode)
		}
		var opening sync.WaitGroup
		for range 4 {
			opening.Go(func() {
				s, err := sqlitedb.Open(t.Context(), created.Name(), &sqlitedb.Options{BusyTimeout: time.Minute})
				if assert.NoError(t, err) {
					assert.NoError(t, write(t, s))
					assert.NoError(t, s.Close())
				}
			})
		}
		opening.Wait()
	}
}

package ncruces_test

import (
	"context"
	"database/sql"
	"log"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/sqlitesuite"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/ncruces/go-sqlite3"
	"github.com/ncruces/go-sqlite3/driver"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDriver(t *testing.T) {
	sqlitesuite.Run(t, func(path string) (*sql.DB, error) {
		return sql.Open("sqlite3", "file:"+path+"?_pragma=busy_timeout(60000)&_pragma=foreign_keys(1)&_pragma=synchronous(FULL)")
	})
}

func TestDefaultsAreRefused(t *testing.T) { sqlitesuite.RunUnsynced(t, "sqlite3") }

func TestOpenWarnsBesideAnotherDriver(t *testing.T) {
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)
	s, err := sqlite.Open(t.Context(), filepath.Join(t.TempDir(), "app.db"), nil)
	require.NoError(t, err)
	require.NoError(t, s.Close())
	assert.Regexp(t, `WARN .*sqlite\.New.*drivers=\[sqlite3\]`, logged.String())
}

func TestOpenBesideThisDriver(t *testing.T) { sqlitesuite.RunBeside(t, "sqlite3") }

// If a context ends while this driver connects, it returns SQLite's code for an interrupt.
func TestInterruptedConnection(t *testing.T) {
	migrate := func(ctx context.Context, busyTimeout time.Duration, onConnect func()) error {
		db, err := driver.Open(filepath.Join(t.TempDir(), "app.db"), func(c *sqlite3.Conn) error {
			onConnect()
			<-c.GetInterrupt().Done()
			return c.Exec("SELECT 1")
		})
		require.NoError(t, err)
		defer db.Close()
		return sqlite.Migrate(ctx, db, &sqlite.Options{BusyTimeout: busyTimeout})
	}
	assert.ErrorAs(t, migrate(t.Context(), 20*time.Millisecond, func() {}), new(*store.BusyError))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	assert.ErrorIs(t, migrate(ctx, time.Hour, cancel), context.Canceled)
}

// Unlike the other drivers, this one tries no further folder.
func TestMissingTempFolder(t *testing.T) {
	folder := t.TempDir()
	t.Setenv("SQLITE_TMPDIR", filepath.Join(folder, "missing"))
	db, err := sql.Open("sqlite3", "file:"+filepath.Join(folder, "app.db?_pragma=synchronous(FULL)"))
	require.NoError(t, err)
	defer db.Close()
	require.NoError(t, sqlite.Migrate(t.Context(), db, nil))
	s, err := sqlite.New(t.Context(), db, nil)
	require.NoError(t, err)
	defer s.Close()
	require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *sqlite.Tx) error {
		_, err := tx.SQL.ExecContext(ctx, "CREATE TEMP TABLE large AS SELECT zeroblob(3000000)")
		return err
	}))
}

//go:build cgo

package mattn_test

import (
	"database/sql"
	"path/filepath"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/sqlitesuite"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	_ "github.com/mattn/go-sqlite3"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDriver(t *testing.T) {
	sqlitesuite.Run(t, func(path string) (*sql.DB, error) {
		return sql.Open("sqlite3", path+"?_foreign_keys=1&_busy_timeout=60000&_synchronous=FULL")
	})
}

func TestDefaultsAreRefused(t *testing.T) { sqlitesuite.RunUnsynced(t, "sqlite3") }

func TestNoDriverIsRegistered(t *testing.T) {
	assert.NotContains(t, sql.Drivers(), "sqlite")
	_, err := sqlitedb.Open(t.Context(), filepath.Join(t.TempDir(), "app.db"), nil)
	assert.ErrorIs(t, err, countersign.ErrMalformed)
}

// This driver is built without the table sqlite_dbpage.
func TestRowsAreCountedWithoutPages(t *testing.T) {
	db, err := sql.Open("sqlite3", filepath.Join(t.TempDir(), "app.db?_synchronous=FULL"))
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	require.NoError(t, sqlitedb.Migrate(t.Context(), db, nil))
	s, err := sqlitedb.New(t.Context(), db, nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	require.NoError(t, relay.Send(t.Context(), s, relay.Message{Kind: "mail"}))
	storage, err := ops.ReadStorage(t.Context(), s)
	require.NoError(t, err)
	assert.Contains(t, storage.Kinds, ops.RecordKind{Name: "outbox", Rows: 1, Bytes: -1, Retention: "no_pass"})
}

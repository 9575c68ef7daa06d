//go:build cgo

package mattn_test

import (
	"database/sql"
	"path/filepath"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/sqlitesuite"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	_ "github.com/mattn/go-sqlite3"
	"github.com/stretchr/testify/assert"
)

func TestDriver(t *testing.T) {
	sqlitesuite.Run(t, func(path string) (*sql.DB, error) {
		return sql.Open("sqlite3", path+"?_foreign_keys=1&_busy_timeout=60000")
	})
}

func TestNoDriverIsRegistered(t *testing.T) {
	assert.NotContains(t, sql.Drivers(), "sqlite")
	_, err := sqlitedb.Open(t.Context(), filepath.Join(t.TempDir(), "app.db"), nil)
	assert.ErrorIs(t, err, countersign.ErrMalformed)
}

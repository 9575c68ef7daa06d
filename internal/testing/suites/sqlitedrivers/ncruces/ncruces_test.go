package ncruces_test

import (
	"database/sql"
	"log"
	"path/filepath"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/sqlitesuite"
	"github.com/countersign/countersign/store/sqlite"
	_ "github.com/ncruces/go-sqlite3/driver"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDriver(t *testing.T) {
	sqlitesuite.Run(t, func(path string) (*sql.DB, error) {
		return sql.Open("sqlite3", "file:"+path+"?_pragma=busy_timeout(60000)&_pragma=foreign_keys(1)")
	})
}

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

package sqlitesuite

import (
	"database/sql"
	"path/filepath"
	"testing"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/stretchr/testify/require"
)

// RunUnsynced tests that New refuses the defaults of a driver which does not sync its commits in WAL mode.
func RunUnsynced(t *testing.T, driver string) {
	db, err := sql.Open(driver, "file:"+filepath.Join(t.TempDir(), "app.db"))
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	require.NoError(t, sqlitedb.Migrate(t.Context(), db, nil))
	_, err = sqlitedb.New(t.Context(), db, nil)
	require.ErrorAs(t, err, new(*store.UnusableError))
	require.ErrorContains(t, err, "synchronous = NORMAL")
}

package sqlitedb_test

import (
	"database/sql"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// unversionedFile returns a file with some steps, an empty table of versions, and a change.
func unversionedFile(t *testing.T, all []sqlite.Migration, change string) (path string, db *sql.DB) {
	path = filepath.Join(t.TempDir(), "shop.db")
	db, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	script := "BEGIN;"
	for _, step := range all {
		script += step.SQL
	}
	_, err = db.Exec(script + "DELETE FROM countersign_schema;" + change + "COMMIT")
	require.NoError(t, err)
	return path, db
}

func TestManyProcessesOpenAnUnversionedFile(t *testing.T) {
	t.Parallel()
	all := sqlite.Migrations()
	var schemas []string
	for _, version := range []int{len(all), 13} { // an older one gets the steps that it lacks
		path, db := unversionedFile(t, all[:version], "CREATE TRIGGER own AFTER INSERT ON countersign_store BEGIN SELECT 1; END;")
		var processes sync.WaitGroup
		for range 3 {
			processes.Go(func() {
				if s, err := sqlitedb.Open(t.Context(), path, &sqlitedb.Options{BusyTimeout: time.Minute}); assert.NoError(t, err) {
					assert.NoError(t, s.Close())
				}
			})
		}
		processes.Wait()
		var schema string
		require.NoError(t, db.QueryRow("SELECT group_concat(sql, ';' ORDER BY name) FROM sqlite_schema").Scan(&schema))
		schemas = append(schemas, schema)
	}
	assert.Equal(t, schemas[0], schemas[1])
}

func TestAlteredUnversionedFileIsRefused(t *testing.T) {
	t.Parallel()
	for problem, change := range map[string]string{
		"the column value": "ALTER TABLE countersign_store RENAME value TO other;",
		"no such column":   "DROP INDEX countersign_owners_moved; ALTER TABLE countersign_owners RENAME moved TO other;",
		"the trigger countersign_new_jobs_fixed": `DROP TRIGGER countersign_new_jobs_fixed;
			CREATE TRIGGER countersign_new_jobs_fixed BEFORE UPDATE ON countersign_new_jobs BEGIN SELECT 1; END;`,
	} {
		path, db := unversionedFile(t, sqlite.Migrations(), change)
		_, err := sqlitedb.Open(t.Context(), path, nil)
		require.ErrorAs(t, err, new(*store.UnusableError))
		for _, part := range []string{"countersign_schema is empty", problem, "Restore the rows"} {
			assert.ErrorContains(t, err, part)
		}
		var versions int
		require.NoError(t, db.QueryRow("SELECT count(*) FROM countersign_schema").Scan(&versions))
		assert.Zero(t, versions)
	}
}

func TestTablesThatAreEmptiedUnderAnOpenStore(t *testing.T) {
	t.Parallel()
	path, db := unversionedFile(t, sqlite.Migrations(), "")
	backendtest.EmptiedTables(t, func(t *testing.T) store.Backend {
		s, err := sqlitedb.Open(t.Context(), path, &sqlitedb.Options{BusyTimeout: time.Minute})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, s.Close()) })
		return s
	}, func(t *testing.T) {
		script := "PRAGMA busy_timeout = 60000; DELETE FROM countersign_schema;"
		for _, table := range engine.Tables() {
			script += "DELETE FROM countersign_" + table.Name + ";"
		}
		_, err := db.Exec(script)
		require.NoError(t, err)
	})
}

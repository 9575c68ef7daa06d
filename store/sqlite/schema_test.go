package sqlite_test

import (
	"database/sql"
	"path/filepath"
	"testing"

	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Open creates the views of a new file after all tables.
func TestNewFileHasTheSchemaOfTheSteps(t *testing.T) {
	schemaAfter := func(create func(db *sql.DB)) (schema string) {
		db, err := sql.Open("sqlite", filepath.Join(t.TempDir(), "app.db"))
		require.NoError(t, err)
		defer db.Close()
		create(db)
		require.NoError(t, db.QueryRowContext(t.Context(), "SELECT group_concat(sql, ';' ORDER BY name) FROM sqlite_schema").Scan(&schema))
		return schema
	}
	want := schemaAfter(func(db *sql.DB) {
		for _, step := range sqlite.Migrations() {
			_, err := db.ExecContext(t.Context(), step.SQL)
			require.NoError(t, err)
		}
	})
	assert.Contains(t, want, "CREATE VIEW")
	assert.Equal(t, want, schemaAfter(func(db *sql.DB) { require.NoError(t, sqlite.Migrate(t.Context(), db, nil)) }))
}

func BenchmarkOpenNewFile(b *testing.B) {
	for b.Loop() {
		db, err := sqlite.Open(b.Context(), filepath.Join(b.TempDir(), "app.db"), nil)
		require.NoError(b, err)
		require.NoError(b, db.Close())
	}
}

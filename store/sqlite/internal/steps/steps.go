// Package steps has the SQL that creates and migrates the tables, for the packages sqlite and sqlitedb.
package steps

import (
	"embed"
	"fmt"
	"regexp"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/internal/migrate"
)

//go:embed migrations/*.sql
var migrationFiles embed.FS

// oldestLibrary says for each version which library may still use it. That does not stop a process that is running:
// see MAINTAINING.md.
var oldestLibrary = map[int]int{1: 1, 2: 1, 3: 1, 4: 1, 5: 1, 6: 1, 7: 1, 8: 7, 9: 7, 10: 7, 11: 7, 12: 7, 13: 7, 14: 13, 15: 13, 16: 13, 17: 13, 18: 18, 19: 18, 20: 18}

// Known returns the number of the newest step.
func Known() int { return len(oldestLibrary) }

// All returns the steps in order, for tables with a prefix. A wrong prefix is a [*countersign.MalformedError].
func All(prefix string) ([]migrate.Step, error) {
	if err := CheckPrefix(prefix); err != nil {
		return nil, err
	}
	files, err := migrate.Load(migrationFiles, oldestLibrary)
	if err != nil {
		return nil, err
	}
	for i, step := range files {
		step.SQL = WithPrefix(schemaTable+step.SQL+fmt.Sprintf(schemaRow, step.Version, step.OldestLibrary), prefix)
		files[i] = step
	}
	return files, nil
}

// schemaTable holds one row for each step that was run.
const schemaTable = `CREATE TABLE IF NOT EXISTS {p}schema (
  -- The steps of the schema that were run.
  version        INTEGER PRIMARY KEY,
  oldest_library INTEGER NOT NULL, -- the oldest schema version that a library may know
  applied_at     INTEGER NOT NULL -- Unix time in µs
) STRICT;
`

const schemaRow = `
INSERT INTO {p}schema (version, oldest_library, applied_at) VALUES (%d, %d, CAST(unixepoch('subsec') * 1000000 AS INTEGER));
`

// WithPrefix puts the prefix in place of {p}.
func WithPrefix(sql, prefix string) string { return strings.ReplaceAll(sql, "{p}", prefix) }

var validPrefix = regexp.MustCompile(`^([a-z_][a-z0-9_]{0,39})?$`)

// CheckPrefix returns a [*countersign.MalformedError] unless names of tables can begin with prefix.
func CheckPrefix(prefix string) error {
	if !validPrefix.MatchString(prefix) || strings.HasPrefix(prefix, "sqlite_") {
		return &countersign.MalformedError{Field: "table prefix", Reason: fmt.Sprintf("is %.60q: it takes up to 40 of a-z, 0-9 and _, not beginning with a digit or sqlite_", prefix)}
	}
	return nil
}

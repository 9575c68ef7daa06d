package sqlitedb

import (
	"embed"
	"fmt"
	"regexp"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/internal/migrate"
)

// DefaultPrefix begins the name of every table and index.
const DefaultPrefix = "countersign_"

//go:embed migrations/*.sql
var migrationFiles embed.FS

// A Migration is one numbered step of the schema. Steps go forward only.
type Migration struct {
	Version int
	Name    string // as in "tables"
	// OldestLibrary is the oldest schema version that a library may know and
	// still use a database after this step, so that old and new processes can
	// run side by side while a new release is rolled out.
	OldestLibrary int
	SQL           string // several statements, to be run in one transaction
}

// oldestLibrary says for each version which library may still use it. A step that no older one can live with also renames the tables
// that they must not use any more: see MAINTAINING.md.
var oldestLibrary = map[int]int{1: 1, 2: 1, 3: 1, 4: 1, 5: 1, 6: 1, 7: 1, 8: 7, 9: 7, 10: 7, 11: 7, 12: 7, 13: 7, 14: 13, 15: 13, 16: 13, 17: 13, 18: 18}

// Migrations returns the schema's steps in order, with [DefaultPrefix], for
// those who run them themselves: each in one transaction, together with the row
// that its last statement adds to the table of versions. The database must be
// UTF-8 and in WAL mode.
//
// The steps need SQLite 3.42. For the sqlite3 shell, use what "countersign migrate -dry-run" prints.
func Migrations() []Migration {
	steps, err := MigrationsWithPrefix(DefaultPrefix)
	if err != nil {
		panic(err) // the embedded files are wrong: every test would fail
	}
	return steps
}

// MigrationsWithPrefix is [Migrations] with another prefix of table names. A
// prefix is 0 to 40 lower-case letters, digits and underscores, not beginning
// with a digit or "sqlite_"; anything else is a [*countersign.MalformedError].
func MigrationsWithPrefix(prefix string) ([]Migration, error) {
	if err := checkPrefix(prefix); err != nil {
		return nil, err
	}
	files, err := migrate.Load(migrationFiles, oldestLibrary)
	if err != nil {
		return nil, err
	}
	steps := make([]Migration, len(files))
	for i, step := range files {
		step.SQL = withPrefix(schemaTable+step.SQL+fmt.Sprintf(schemaRow, step.Version, step.OldestLibrary), prefix)
		steps[i] = Migration(step)
	}
	return steps, nil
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

// withPrefix puts the prefix in place of {p}.
func withPrefix(sql, prefix string) string { return strings.ReplaceAll(sql, "{p}", prefix) }

var validPrefix = regexp.MustCompile(`^([a-z_][a-z0-9_]{0,39})?$`)

func checkPrefix(prefix string) error {
	if !validPrefix.MatchString(prefix) || strings.HasPrefix(prefix, "sqlite_") {
		return &countersign.MalformedError{Field: "table prefix", Reason: fmt.Sprintf("is %.60q: it takes up to 40 of a-z, 0-9 and _, not beginning with a digit or sqlite_", prefix)}
	}
	return nil
}

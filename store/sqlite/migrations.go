package sqlite

import (
	"context"
	"database/sql"

	"github.com/countersign/countersign/internal/backend/stepsql"
	"github.com/countersign/countersign/store/sqlite/internal/steps"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
)

// DefaultPrefix begins the name of every table and index.
const DefaultPrefix = sqlitedb.DefaultPrefix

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

// Migrate creates or updates the library's tables in your database, and turns on WAL
// mode, for [New]. Run it at every start: it changes nothing if there is nothing to do,
// and many processes may run it at once. The errors are those of [Open]; turning on WAL
// mode gives a [*store.BusyError] while somebody else uses the file.
func Migrate(ctx context.Context, db *sql.DB, opts *Options) error {
	return sqlitedb.Migrate(ctx, db, (*sqlitedb.Options)(opts))
}

// Migrations returns the schema's steps in order, with [DefaultPrefix], for
// those who run them themselves: each in one transaction, together with the row
// that its last statement adds to the table of versions. The database must be
// UTF-8 and in WAL mode.
//
// The steps need SQLite 3.42. For the sqlite3 shell, use what "countersign migrate -dry-run" prints.
//
// Step 18 fails while a process of an older release is live. If the file has been used, the next [Open] or [New] sets
// up the fence against the others: see "The fence" in CHANGELOG.md.
func Migrations() []Migration {
	all, err := MigrationsWithPrefix(DefaultPrefix)
	if err != nil {
		panic(err) // the embedded files are wrong: every test would fail
	}
	return all
}

// MigrationsWithPrefix is [Migrations] with another prefix of table names. A
// prefix is 0 to 40 lower-case letters, digits and underscores, not beginning
// with a digit or "sqlite_"; anything else is a [*countersign.MalformedError].
func MigrationsWithPrefix(prefix string) ([]Migration, error) {
	all, err := steps.All(prefix)
	if err != nil {
		return nil, err
	}
	converted := make([]Migration, len(all))
	for i, step := range all {
		if step.Version == stepsql.FencedStep {
			step.SQL = stepsql.ForSQLiteByHand(step.SQL, prefix)
		}
		converted[i] = Migration(step)
	}
	return converted, nil
}

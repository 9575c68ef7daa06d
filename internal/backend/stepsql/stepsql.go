// Package stepsql adapts the SQL of a migration step to the place where it runs. The text of a
// released step never changes, so the backends and the command adapt a copy. The copy makes the
// same tables.
package stepsql

import (
	"errors"
	"regexp"
	"slices"
	"strings"
)

// ForOldSQLite makes a step run on SQLite before 3.42, where unixepoch('subsec') is null. The step
// then records its time in whole seconds.
func ForOldSQLite(step string) string {
	return strings.ReplaceAll(step, "unixepoch('subsec')", "strftime('%s', 'now')")
}

var createStatement = regexp.MustCompile(`(?m)^(CREATE (?:TABLE|INDEX|UNIQUE INDEX|VIEW|TRIGGER)) (?:IF NOT EXISTS )?`)

var addColumnStatement = regexp.MustCompile(`(?m)^ALTER TABLE (\w+) ADD COLUMN (\w+) .*;$`)

// ColumnsQuery returns one text for [KeepExisting]: the columns of a SQLite file as table.column, with spaces between them.
const ColumnsQuery = `SELECT coalesce(group_concat(t.name || '.' || c.name, ' '), '')
FROM (SELECT name FROM sqlite_schema WHERE type = 'table' AND rootpage > 0) t, pragma_table_info(t.name) c`

// KeepExisting makes a SQLite step keep the tables, columns, indexes, views and triggers that exist already. columns is the result
// of [ColumnsQuery]. Each ADD COLUMN must be one line.
//
// It is for a half-applied schema, whose table of versions exists and is empty. That is what a
// sqlite3 shell before 3.42 makes of the SQL that release 1c69713 prints. A copy of the schema without rows looks the same.
func KeepExisting(step, columns string) string {
	existing := strings.Fields(columns)
	step = addColumnStatement.ReplaceAllStringFunc(step, func(statement string) string {
		if slices.Contains(existing, addColumnStatement.ReplaceAllString(statement, "${1}.${2}")) {
			return ""
		}
		return statement
	})
	return createStatement.ReplaceAllString(step, "$1 IF NOT EXISTS ")
}

// ErrUnversioned accompanies the SchemaVersionError of a Postgres schema that lacks only its [VersionRows].
var ErrUnversioned = errors.New("the tables exist, and schema_versions is empty")

var versionRow = regexp.MustCompile(`(?m)^INSERT INTO "\w+"\.schema_versions .*;\n`)

// VersionRows returns only the statements with which Postgres steps record themselves.
func VersionRows(steps string) string {
	return strings.Join(versionRow.FindAllString(steps, -1), "")
}

var (
	// textOfFunction matches the only statement of the Postgres steps that has backslashes in ordinary strings.
	textOfFunction = regexp.MustCompile(`(?ms)^CREATE FUNCTION "\w+"\.text_of\(.*?^END;$`)

	// toEscapeStrings rewrites the two strings of that function. The second is continued over several lines, which
	// inherit its E.
	toEscapeStrings = strings.NewReplacer(`'\x00'`, `E'\\x00'`, `('^`, `(E'^`, `\`, `\\`)
)

// WithEscapeStrings returns Postgres steps that mean the same if standard_conforming_strings is off.
//
// A SET before the steps would not be enough. The server parses all statements of a message before it runs the first,
// and migration tools send a script as one message.
func WithEscapeStrings(steps string) string {
	return textOfFunction.ReplaceAllStringFunc(steps, toEscapeStrings.Replace)
}

// Postgres checks the right to create schemas before it looks at IF NOT EXISTS. So a role that
// owns only the schema can't run this statement.
var createSchema = regexp.MustCompile(`(?m)^CREATE SCHEMA IF NOT EXISTS "(\w+)";$`)

// WithoutCreateSchema returns a Postgres step for a database that has the schema.
func WithoutCreateSchema(step string) string {
	return createSchema.ReplaceAllString(step, "")
}

// GuardCreateSchema returns a Postgres step for a database that may have the schema or not. Unlike
// [WithoutCreateSchema], it needs PL/pgSQL.
func GuardCreateSchema(step string) string {
	return createSchema.ReplaceAllString(step, `DO $$$$ BEGIN
  IF NOT EXISTS (SELECT FROM pg_catalog.pg_namespace WHERE nspname = '$1') THEN
    $0
  END IF;
END $$$$;`)
}

// Package stepsql adapts the SQL of a migration step to the place where it runs. The text of a
// released step never changes, so the backends and the command adapt a copy. The copy makes the
// same tables.
package stepsql

import (
	_ "embed" // for locks.sql
	"errors"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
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

// CutViews splits a SQLite step into the statements that create or drop views, and all others. Each of the former must begin a line,
// and only its last line of code may end with a semicolon.
//
// After each ADD COLUMN, SQLite parses the whole schema again, and most of that is views. So a new file gets its views last.
func CutViews(step string) (others, views string) {
	var otherLines, viewLines strings.Builder
	into := &otherLines
	for line := range strings.Lines(step) {
		if strings.HasPrefix(line, "CREATE VIEW ") || strings.HasPrefix(line, "DROP VIEW ") {
			into = &viewLines
		}
		into.WriteString(line)
		code, _, _ := strings.Cut(line, "--")
		if strings.HasSuffix(strings.TrimSpace(code), ";") {
			into = &otherLines
		}
	}
	return otherLines.String(), viewLines.String()
}

//go:embed locks.sql
var takeLocks string

// These patterns find the tables and views that Postgres steps lock. TestStepsTakeTheirLocksFirst in
// store/postgres fails if they miss one.
var (
	// blocksTraffic matches statements whose locks conflict with reads or writes.
	blocksTraffic = regexp.MustCompile(`(?m)^(?:(?:ALTER|DROP|LOCK|CREATE OR REPLACE) (?:TABLE|VIEW)(?: IF EXISTS)?|CREATE (?:UNIQUE INDEX|INDEX|TRIGGER|POLICY) [^;]*?\sON) "\w+"\.(\w+)`)
	// blocksVacuum matches comments, and the arrays of table names in step 11.
	blocksVacuum = regexp.MustCompile(`(?m)^COMMENT ON (?:TABLE|COLUMN) "\w+"\.(\w+)|'\{([\w,]+)\}'`)
)

// WithLocksFirst makes the Postgres steps of one transaction take all their locks before they change
// anything, so that they can't deadlock with the application. locks.sql says how. If the locks are not
// free within the timeout, the SQL fails with lock_not_available.
func WithLocksFirst(steps, schema string, timeout time.Duration) string {
	migrationLock, changes, _ := strings.Cut(steps, "\n") // the advisory lock, with which each step begins
	locks := strings.NewReplacer(
		"{schema}", schema,
		"{blocks_traffic}", findNames(blocksTraffic, changes),
		"{blocks_vacuum}", findNames(blocksVacuum, changes),
		"{timeout}", strconv.FormatInt(min(max(timeout.Milliseconds(), 1), math.MaxInt32), 10),
	).Replace(takeLocks)
	return migrationLock + "\n" + locks + changes
}

// findNames returns the names in the pattern's groups, as the text of a Postgres array.
func findNames(pattern *regexp.Regexp, sql string) string {
	var names []string
	for _, match := range pattern.FindAllStringSubmatch(sql, -1) {
		names = append(names, strings.Split(strings.Join(match[1:], ""), ",")...)
	}
	slices.Sort(names)
	return "{" + strings.Join(slices.Compact(names), ",") + "}"
}

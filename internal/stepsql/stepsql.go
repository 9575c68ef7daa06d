// Package stepsql adapts the SQL of a migration step to the place where it runs. The text of a
// released step never changes, so the backends and the command adapt a copy. The copy makes the
// same tables.
package stepsql

import (
	"regexp"
	"strings"
)

// ForOldSQLite makes a step run on SQLite before 3.42, where unixepoch('subsec') is null. The step
// then records its time in whole seconds.
func ForOldSQLite(step string) string {
	return strings.ReplaceAll(step, "unixepoch('subsec')", "strftime('%s', 'now')")
}

var createStatement = regexp.MustCompile(`(?m)^(CREATE (?:TABLE|INDEX|UNIQUE INDEX|VIEW)) (?:IF NOT EXISTS )?`)

// KeepExisting makes a SQLite step keep the tables, indexes and views that exist already.
//
// It is for a half-applied schema, whose table of versions exists and is empty. That is what a
// sqlite3 shell before 3.42 makes of the SQL that release 1c69713 prints.
func KeepExisting(step string) string {
	return createStatement.ReplaceAllString(step, "$1 IF NOT EXISTS ")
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

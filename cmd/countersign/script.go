package main

import (
	"regexp"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/backend/stepsql"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
)

// scriptLockTimeout is how long the Postgres script tries to get its locks.
const scriptLockTimeout = time.Minute

// postgresScript returns the steps that a schema lacks, as one transaction.
func postgresScript(schema string, state schemaState) (string, error) {
	steps, err := postgres.MigrationsInSchema(schema)
	if err != nil {
		return "", err
	}
	script := ""
	for _, step := range steps {
		if step.Version > state.version {
			script += stepsql.WithEscapeStrings(stepsql.GuardCreateSchema(step.SQL))
		}
	}
	if state.isUnversioned {
		script = stepsql.VersionRows(script)
	}
	if state.version > 0 {
		script = stepsql.WithLocksFirst(script, schema, scriptLockTimeout)
	}
	return "BEGIN;\n" + script + "COMMIT;\n", nil
}

// sqliteScript returns the steps that a file lacks, as one transaction.
func sqliteScript(prefix string, state schemaState) (string, error) {
	steps, err := sqlite.MigrationsWithPrefix(prefix)
	if err != nil {
		return "", err
	}
	const setWAL = "PRAGMA journal_mode = WAL;\n"
	script := ""
	for _, step := range steps {
		if step.Version == stepsql.FencedStep && stepsql.NeedsFence(state.version) {
			step.SQL += stepsql.SQLiteFence(prefix)
		}
		if step.Version > state.version {
			script += stepsql.ForOldSQLite(step.SQL)
		}
	}
	if script == "" {
		return setWAL, nil
	}
	if state.isHalfApplied {
		script = stepsql.KeepExisting(script, state.columns)
	}
	const note = "-- Keep the comments between the statements: they make the sqlite3 shell stop at the first error.\n"
	return note + chainStatements(setWAL+"BEGIN IMMEDIATE;\n"+script) + "COMMIT;\n", nil
}

// statementEnd matches a semicolon with the space and comments after it. It also matches comments,
// strings and triggers, so that their semicolons are passed over.
var statementEnd = regexp.MustCompile(`(?ms:^CREATE TRIGGER .*?^END)|--.*|/\*.*?\*/|'[^']*'|;(?:\s|--.*)*`)

// chainStatements puts the line break after each statement into a comment.
//
// The sqlite3 shell runs its input whenever a line ends with a complete statement. After an error it
// drops the rest of that piece, and goes on with the next, up to the COMMIT. Chained statements are
// one piece. ".bail on" would do the same, but drivers and migration tools can't run it.
func chainStatements(script string) string {
	return statementEnd.ReplaceAllStringFunc(script, func(match string) string {
		gap, isEnd := strings.CutPrefix(match, ";")
		if !isEnd {
			return match
		}
		return "; /*" + gap + "*/ "
	})
}

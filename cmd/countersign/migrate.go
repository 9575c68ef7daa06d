package main

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"strings"

	"github.com/countersign/countersign/internal/backend/builtin"
	"github.com/countersign/countersign/internal/backend/firstformat"
	"github.com/countersign/countersign/internal/backend/reasons"
	"github.com/countersign/countersign/internal/backend/stepsql"
	"github.com/countersign/countersign/internal/operating/commandhook"
	"github.com/countersign/countersign/internal/operating/connstring"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
)

// A schemaState says how far a database is migrated.
type schemaState struct {
	isCurrent     bool // everything is as this release needs it
	version       int  // otherwise the last step that was recorded, or 0
	isHalfApplied bool // see stepsql.KeepExisting
	isUnversioned bool // see stepsql.ErrUnversioned
	isFirstFormat bool // the tables must be converted

	columns string // of a half-applied file: see stepsql.ColumnsQuery
}

// A migration is one run of migrate.
type migration struct{ commandhook.Migration }

type result = commandhook.Result

func migrate(ctx context.Context, m commandhook.Migration) error {
	c := migration{m}
	if c.Backfill && (c.DryRun || c.Shard) {
		return c.Misused("-backfill goes with neither -dry-run nor -shard")
	}
	if c.Shard {
		return c.migrateToShards(ctx)
	}
	state, err := c.readSchemaState(ctx)
	switch {
	case err != nil:
		return err
	case state.isCurrent && c.DryRun: // the output can be run as SQL
		return c.Print("-- the tables are up to date", result{Result: "up_to_date", DryRun: true})
	case state.isFirstFormat && c.DryRun:
		const note = "-- the tables are those of release 72a88a7: run countersign migrate without -dry-run to convert them"
		return c.Print(note, result{Result: state.outcome(), DryRun: true})
	case c.DryRun:
		return c.printSteps(state)
	}
	db, err := c.Create(ctx) // also for current tables, whose backfill can be unfinished
	if err != nil {
		return err
	}
	setup := port.Of(db).(port.Setup)
	err = setup.FinishBackfill(ctx) // a store opens without it, but whoever migrates must learn of a failure
	if err == nil && c.Backfill {
		err = setup.RepeatBackfill(ctx)
	}
	if err == nil {
		err = c.Print(state.sentence(), result{Result: state.outcome()})
	}
	return errors.Join(err, db.Close())
}

// sentence is outcome for people.
func (s schemaState) sentence() string {
	switch {
	case s.isCurrent:
		return "the tables are up to date"
	case s.isFirstFormat:
		return "the tables of release 72a88a7 were converted"
	}
	return "the tables were " + s.outcome()
}

// outcome says what a migration does to the tables.
func (s schemaState) outcome() string {
	switch {
	case s.isCurrent:
		return "up_to_date"
	case s.isFirstFormat:
		return "converted"
	case s.version == 0 && !s.isHalfApplied && !s.isUnversioned:
		return "created"
	}
	return "updated"
}

// readSchemaState changes nothing. Tables that don't match their version are never current.
func (c migration) readSchemaState(ctx context.Context) (schemaState, error) {
	isFile := !connstring.IsPostgres(c.Database) && !connstring.IsMongo(c.Database)
	if _, err := os.Stat(builtin.FilePath(c.Database)); isFile && errors.Is(err, fs.ErrNotExist) {
		return schemaState{}, nil
	}
	db, err := c.Open(ctx)
	if err == nil {
		return schemaState{isCurrent: true}, db.Close()
	}
	if _, ok := errors.AsType[*firstformat.UnconvertedError](err); ok {
		return schemaState{isFirstFormat: true}, nil
	}
	prefix := cmp.Or(c.Tables, sqlite.DefaultPrefix)
	if old, ok := errors.AsType[*store.SchemaVersionError](err); ok && old.Found < old.Known {
		if isFile {
			return readFileState(ctx, builtin.FilePath(c.Database), prefix)
		}
		return schemaState{version: old.Found, isUnversioned: errors.Is(err, stepsql.ErrUnversioned)}, nil
	}
	// Printed SQL can mend only the journal mode. Without -dry-run, Open finds out what it can mend.
	unusable, ok := errors.AsType[*store.UnusableError](err)
	if ok && isFile && (!c.DryRun || reasons.IsNotWAL(unusable.Reason)) {
		if state, readErr := readFileState(ctx, builtin.FilePath(c.Database), prefix); readErr == nil {
			return state, nil
		}
	}
	return schemaState{}, err
}

// readFileState reads the table of versions in a SQLite file that can't be opened as a store.
func readFileState(ctx context.Context, name, prefix string) (state schemaState, err error) {
	uri := fmt.Sprintf("file:%s?_pragma=busy_timeout(%d)", url.PathEscape(name), sqlite.DefaultBusyTimeout.Milliseconds())
	db, err := sql.Open("sqlite", uri)
	if err != nil {
		return state, err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	var tables int
	err = db.QueryRowContext(ctx, "SELECT count(*) FROM sqlite_schema WHERE name = ?", prefix+"schema").Scan(&tables)
	if err != nil || tables == 0 {
		return state, err
	}
	err = db.QueryRowContext(ctx, `SELECT coalesce(max(version), 0) FROM "`+prefix+`schema" WHERE version <> ?`, firstformat.LockoutVersion).Scan(&state.version) // the prefix was checked
	state.isHalfApplied = state.version == 0
	if err == nil && state.isHalfApplied {
		err = db.QueryRowContext(ctx, stepsql.ColumnsQuery).Scan(&state.columns)
	}
	return state, err
}

// printSteps prints the SQL that brings the tables up to date.
func (c migration) printSteps(state schemaState) (err error) {
	var script string
	switch {
	case connstring.IsMongo(c.Database):
		script = "would create the missing collections and indexes\n"
	case connstring.IsPostgres(c.Database):
		script, err = postgresScript(cmp.Or(c.Tables, postgres.DefaultSchema), state)
	default:
		script, err = sqliteScript(cmp.Or(c.Tables, sqlite.DefaultPrefix), state)
	}
	if err != nil {
		return err
	}
	r := result{Result: state.outcome(), DryRun: true}
	if !connstring.IsMongo(c.Database) {
		r.SQL = script
	}
	return c.Print(strings.TrimSuffix(script, "\n"), r)
}

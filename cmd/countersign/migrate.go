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
	"regexp"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/backend/builtin"
	"github.com/countersign/countersign/internal/backend/firstformat"
	"github.com/countersign/countersign/internal/backend/mongouri"
	"github.com/countersign/countersign/internal/backend/reasons"
	"github.com/countersign/countersign/internal/backend/stepsql"
	"github.com/countersign/countersign/internal/nokeys"
	"github.com/countersign/countersign/internal/operating/commandhook"
	"github.com/countersign/countersign/internal/operating/connstring"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"go.mongodb.org/mongo-driver/v2/bson"
	mongodriver "go.mongodb.org/mongo-driver/v2/mongo"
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

// progressPause is the least time between two lines of progress.
const progressPause = 2 * time.Second

// migrateToShards is migrate -shard.
func (c migration) migrateToShards(ctx context.Context) error {
	if !connstring.IsMongo(c.Database) {
		return c.Misused("-shard is for MongoDB: docs/run/scaling.md says how the other databases grow")
	}
	clientOptions, err := mongouri.ClientOptions(c.Database)
	if err != nil {
		return err
	}
	client, err := mongodriver.Connect(clientOptions.SetMonitor(mongo.Monitor(nil)))
	if err != nil {
		return mongouri.ErrUnreadable
	}
	defer func() { _ = client.Disconnect(ctx) }() // the result does not depend on it
	opts := &mongo.Options{Prefix: c.Tables, Keys: nokeys.Store{}, Database: mongo.DefaultDatabase}
	if name := mongouri.Database(c.Database); name != "admin" {
		opts.Database = cmp.Or(name, opts.Database)
	}
	isNew, err := lacksStore(ctx, client, opts)
	if err != nil {
		return err
	}
	if c.DryRun {
		return c.printShardingPlan(ctx, client, opts.Database, isNew)
	}
	progress := c.progressPrinter()
	outcome := result{Result: "sharded"}
	sentence := fmt.Sprintf("the store in the database %q has the sharded layout", opts.Database)
	if isNew {
		progress = nil
		outcome.Result = "created"
		sentence = fmt.Sprintf("the database %q had no store: an empty one was created, with the sharded layout", opts.Database)
	}
	err = mongo.Shard(ctx, client, opts, progress)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("the conversion was interrupted, and the store may stay closed until you run this command again: %w", context.Cause(ctx))
	}
	if err != nil {
		return err
	}
	return c.Print(sentence, outcome)
}

// lacksStore reports whether the database has no store, as after a typing mistake. It leaves a store that can't be opened to
// [mongo.Shard], which may have begun to convert it.
func lacksStore(ctx context.Context, client *mongodriver.Client, opts *mongo.Options) (bool, error) {
	db, err := mongo.New(ctx, client, opts)
	if err == nil {
		return false, db.Close()
	}
	if malformed, ok := errors.AsType[*countersign.MalformedError](err); ok && malformed.Field == "database name" {
		return false, mongouri.ErrUnreadable // what stands there can be a part of a password
	}
	if version, ok := errors.AsType[*store.SchemaVersionError](err); ok && version.Found < version.Known {
		_, isFirstFormat := errors.AsType[*firstformat.UnconvertedError](err)
		return version.Found == 0 && !isFirstFormat, nil
	}
	if _, ok := errors.AsType[*store.UnusableError](err); ok {
		return false, nil
	}
	return false, err
}

// printShardingPlan first sends a command that only a router has, and only for a user with a role for the cluster.
func (c migration) printShardingPlan(ctx context.Context, client *mongodriver.Client, database string, isNew bool) error {
	if err := client.Database("admin").RunCommand(ctx, bson.D{{Key: "listShards", Value: 1}}).Err(); err != nil {
		return fmt.Errorf("-shard needs a mongos, and a user with the roles readWrite, dbAdmin and clusterManager: %w", err)
	}
	if isNew {
		plan := fmt.Sprintf("the database %q has no store: would create an empty one, with the sharded layout", database)
		return c.Print(plan, result{Result: "created", DryRun: true})
	}
	plan := fmt.Sprintf("would close the store in the database %q, and copy it into one sharded collection, unless that is done; "+
		"if a restore has left that collection unsharded, would shard it again", database)
	return c.Print(plan, result{Result: "sharded", DryRun: true})
}

// progressPrinter returns a function that prints a line now and then, and when all is copied.
func (c migration) progressPrinter() func(copied, total int64) {
	var printedAt time.Time
	var printed int64
	return func(copied, total int64) {
		if copied == printed || copied < total && time.Since(printedAt) < progressPause {
			return
		}
		printedAt = time.Now()
		printed = copied
		c.Note(fmt.Sprintf("copied %d of %d documents", copied, max(copied, total)))
	}
}

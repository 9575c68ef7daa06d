package main

import (
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// runShell pipes a script into a database's shell, and returns all that it prints.
func runShell(t *testing.T, script, program string, args ...string) (string, error) {
	t.Helper()
	if _, err := exec.LookPath(program); err != nil {
		t.Skipf("this test needs the shell %s in PATH", program)
	}
	shell := exec.CommandContext(t.Context(), program, args...)
	shell.Stdin = strings.NewReader(script)
	out, err := shell.CombinedOutput()
	return string(out), err
}

func execSQLite(t *testing.T, file, script string) {
	t.Helper()
	db, err := sql.Open("sqlite", file)
	require.NoError(t, err)
	defer db.Close()
	_, err = db.ExecContext(t.Context(), script)
	require.NoError(t, err)
}

// dumpSchema returns the statements that have made the objects of a SQLite file.
func dumpSchema(t *testing.T, file string) (statements string) {
	t.Helper()
	db, err := sql.Open("sqlite", file)
	require.NoError(t, err)
	defer db.Close()
	require.NoError(t, db.QueryRowContext(t.Context(), "SELECT group_concat(sql, char(10) ORDER BY name) FROM sqlite_schema").Scan(&statements))
	return statements
}

// migratedFiles has the bytes of a new SQLite file for each list of flags, because a migration takes longer than most
// tests.
var migratedFiles = map[string][]byte{}

// migratedFile returns a new SQLite file, as the command migrate leaves it with these flags.
func migratedFile(t *testing.T, flags ...string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "migrated.db")
	key := strings.Join(flags, " ")
	if content := migratedFiles[key]; content != nil {
		require.NoError(t, os.WriteFile(file, content, 0o600))
		return file
	}
	succeed(t, slices.Concat([]string{"migrate"}, flags, []string{file})...)
	require.NoFileExists(t, file+"-wal")
	content, err := os.ReadFile(file)
	require.NoError(t, err)
	migratedFiles[key] = content
	return file
}

// newSchema returns an empty Postgres schema, and a pool that has it as its search path.
func newSchema(t *testing.T) (string, *pgxpool.Pool) {
	t.Helper()
	schema := fmt.Sprintf("migrate_%x", rand.Uint64())
	pool := newPool(t, "search_path", schema)
	execPostgres(t, pool, "CREATE SCHEMA "+schema)
	t.Cleanup(func() { execPostgres(t, pool, "DROP SCHEMA IF EXISTS "+schema+" CASCADE") })
	return schema, pool
}

func newPool(t *testing.T, setting, value string) *pgxpool.Pool {
	t.Helper()
	config, err := pgxpool.ParseConfig(serverenv.Postgres.Address(t))
	require.NoError(t, err)
	config.ConnConfig.RuntimeParams[setting] = value
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	return pool
}

func execPostgres(t *testing.T, pool *pgxpool.Pool, script string) {
	t.Helper()
	_, err := pool.Exec(context.WithoutCancel(t.Context()), script) // also in a cleanup
	require.NoError(t, err)
}

func TestScriptRunsInSqlite3(t *testing.T) {
	want := dumpSchema(t, migratedFile(t))
	for _, before := range []string{"SELECT 1", sqlite.Migrations()[0].SQL} {
		file := filepath.Join(t.TempDir(), "shop #1.db")
		execSQLite(t, file, before)
		out, err := runShell(t, succeed(t, "migrate", "-dry-run", file), "sqlite3", file)
		require.NoError(t, err, out)
		assert.Contains(t, succeed(t, "migrate", file), "up to date")
		assert.Equal(t, want, dumpSchema(t, file))
	}
}

func TestScriptIsAllOrNothingInSqlite3(t *testing.T) {
	for _, taken := range []string{"owners", "events_type", "jobs", "unfinished_work"} {
		file := filepath.Join(t.TempDir(), "shop.db")
		own := "CREATE TABLE countersign_" + taken + " (id)"
		execSQLite(t, file, own)
		out, err := runShell(t, succeed(t, "migrate", "-dry-run", file), "sqlite3", file)
		require.Error(t, err)
		assert.Contains(t, out, "already")
		assert.Equal(t, own, dumpSchema(t, file))
	}
}

func TestScriptIsAllOrNothingInPsql(t *testing.T) {
	schema, pool := newSchema(t)
	dsn := serverenv.Postgres.Address(t)
	script := succeed(t, "migrate", "-dry-run", "-tables", schema, dsn)
	execPostgres(t, pool, "CREATE TABLE jobs ()") // a name of the second step
	out, _ := runShell(t, script, "psql", "-X", dsn)
	require.Contains(t, out, `"jobs" already exists`)
	execPostgres(t, pool, "DROP TABLE jobs; DROP SCHEMA "+schema+" RESTRICT") // fails unless it is empty

	out, err := runShell(t, script, "psql", "-X", "--set=ON_ERROR_STOP=1", dsn)
	require.NoError(t, err, out)
	assert.Contains(t, succeed(t, "migrate", "-tables", schema, dsn), "up to date")
}

// A migration tool sends the script as one message, which the server parses before any SET could take effect.
func TestScriptRunsWithoutStandardStrings(t *testing.T) {
	schema, _ := newSchema(t)
	dsn := serverenv.Postgres.Address(t)
	script := succeed(t, "migrate", "-dry-run", "-tables", schema, dsn)
	execPostgres(t, newPool(t, "standard_conforming_strings", "off"), script)
	assert.Contains(t, succeed(t, "migrate", "-tables", schema, dsn), "up to date")
}

// This follows "Create databases from a template" in docs/run/restore.md.
func TestCopiesOfASQLiteTemplateGetTheirOwnIDs(t *testing.T) {
	template := migratedFile(t)
	succeed(t, "status", template)
	ids := map[string]bool{}
	for range 2 {
		file := filepath.Join(t.TempDir(), "customer.db")
		execSQLite(t, template, "VACUUM INTO '"+file+"'")
		db, err := sqlite.Open(t.Context(), file, nil)
		require.NoError(t, err)
		_, err = db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "relay"})
		require.NoError(t, err)
		var id string
		const query = "SELECT value FROM countersign_store WHERE name = 'id'"
		require.NoError(t, db.DB().QueryRowContext(t.Context(), query).Scan(&id))
		require.NoError(t, db.Close())
		ids[id] = true
	}
	assert.Len(t, ids, 2)
}

func TestHalfAppliedScriptIsCompleted(t *testing.T) {
	for name, repair := range map[string]func(file string){
		"migrate":     func(file string) { succeed(t, "migrate", file) },
		"printed SQL": func(file string) { execSQLite(t, file, succeed(t, "migrate", "-dry-run", file)) },
	} {
		file := migratedFile(t)
		want := dumpSchema(t, file)
		records := succeed(t, "export", file)
		execSQLite(t, file, "DELETE FROM countersign_schema; DROP INDEX countersign_owners_id")
		repair(file)
		assert.Contains(t, succeed(t, "migrate", file), "up to date", name)
		assert.Equal(t, want, dumpSchema(t, file), name)
		assert.Equal(t, records, succeed(t, "export", file), name)
	}

	file := migratedFile(t)
	execSQLite(t, file, "DELETE FROM countersign_schema; ALTER TABLE countersign_store RENAME value TO other")
	_, err := sqlite.Open(t.Context(), file, nil)
	assert.ErrorContains(t, err, "the column value of countersign_store is missing")
}

func TestTruncatedSchemaIsMigrated(t *testing.T) {
	schema, pool := newSchema(t)
	dsn := serverenv.Postgres.Address(t)
	succeed(t, "migrate", "-tables", schema, dsn)
	for _, isPrinted := range []bool{false, true} {
		execPostgres(t, pool, "TRUNCATE schema_versions, store")
		_, _, advice := runCommand(t, "", "status", "-tables", schema, dsn)
		assert.Regexp(t, `(?s)schema-only dump.*Don't migrate a database that is about to get a copy.*migrate\n$`, advice)
		if isPrinted {
			execPostgres(t, pool, succeed(t, "migrate", "-dry-run", "-tables", schema, dsn))
		} else {
			assert.Contains(t, succeed(t, "migrate", "-tables", schema, dsn), "updated")
		}
		assert.Contains(t, succeed(t, "migrate", "-tables", schema, dsn), "up to date")
	}
}

func TestOwnerOfOnlyTheSchemaMigrates(t *testing.T) {
	for _, isPrinted := range []bool{false, true} {
		schema, admin := newSchema(t)
		execPostgres(t, admin, fmt.Sprintf("CREATE ROLE %[1]s; ALTER SCHEMA %[1]s OWNER TO %[1]s", schema))
		t.Cleanup(func() { execPostgres(t, admin, fmt.Sprintf("DROP OWNED BY %[1]s; DROP ROLE %[1]s", schema)) })
		owner := newPool(t, "role", schema)
		_, err := owner.Exec(t.Context(), "CREATE SCHEMA IF NOT EXISTS "+schema)
		require.ErrorContains(t, err, "42501", "the role must lack the right to create schemas")

		options := &postgres.Options{Schema: schema}
		if isPrinted {
			execPostgres(t, owner, succeed(t, "migrate", "-dry-run", "-tables", schema, serverenv.Postgres.Address(t)))
		} else {
			require.NoError(t, postgres.Migrate(t.Context(), owner, options))
		}
		db, err := postgres.New(t.Context(), owner, options)
		require.NoError(t, err)
		require.NoError(t, db.Close())
	}
}

// An administrator migrates, and has granted the application its privileges once, before the upgrade.
func TestNewTablesGetThePrivilegesOfOldOnes(t *testing.T) {
	schema, admin := newSchema(t)
	steps, err := postgres.MigrationsInSchema(schema)
	require.NoError(t, err)
	execPostgres(t, admin, steps[0].SQL+steps[1].SQL)
	execPostgres(t, admin, fmt.Sprintf("CREATE ROLE %[1]s; GRANT SELECT, DELETE ON ALL TABLES IN SCHEMA %[1]s TO %[1]s", schema))
	t.Cleanup(func() { execPostgres(t, admin, fmt.Sprintf("DROP OWNED BY %[1]s; DROP ROLE %[1]s", schema)) })
	succeed(t, "migrate", "-tables", schema, serverenv.Postgres.Address(t))

	var differing []string
	require.NoError(t, admin.QueryRow(t.Context(), `SELECT coalesce(array_agg(relname::text), '{}') FROM pg_class
		WHERE relnamespace = $1::text::regnamespace AND relkind = 'r'
		AND (NOT has_table_privilege($1::text, oid, 'SELECT') OR NOT has_table_privilege($1::text, oid, 'DELETE') OR has_table_privilege($1::text, oid, 'INSERT'))`,
		schema).Scan(&differing))
	assert.Empty(t, differing)
}

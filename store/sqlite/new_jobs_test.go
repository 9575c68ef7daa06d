package sqlite_test

import (
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/cputime"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// newJobsIn returns the table of a file, with one connection of another program that has run some statements.
func newJobsIn(t *testing.T, path, statements string) backendtest.NewJobs {
	s, err := sqlite.Open(t.Context(), path, &sqlite.Options{BusyTimeout: patience})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, s.Close()) })
	n := backendtest.NewJobs{Store: s, SQL: callersDB(t, path), Name: "countersign_new_jobs"}
	n.SQL.SetMaxOpenConns(1)
	n.Exec(t, statements)
	return n
}

func TestNewJobs(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	const unusual = "PRAGMA trusted_schema = OFF; PRAGMA recursive_triggers = ON; PRAGMA case_sensitive_like = ON; PRAGMA synchronous = OFF"
	newJobsIn(t, migratedFile(t), unusual).Run(t)
}

func TestFileWithoutATriggerOfNewJobsIsRefused(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	ctx := t.Context()
	path := migratedFile(t)
	db := callersDB(t, path)
	var names string
	const list = "SELECT group_concat(name) FROM sqlite_schema WHERE type = 'trigger'"
	require.NoError(t, db.QueryRowContext(ctx, list).Scan(&names))
	for name := range strings.SplitSeq(names, ",") {
		var definition string
		require.NoError(t, db.QueryRowContext(ctx, "SELECT sql FROM sqlite_schema WHERE name = ?", name).Scan(&definition))
		_, err := db.ExecContext(ctx, "DROP TRIGGER "+name)
		require.NoError(t, err)
		_, ofOpen := sqlite.Open(ctx, path, nil)
		_, ofNew := sqlite.New(ctx, db, nil)
		for _, err := range []error{ofOpen, ofNew, sqlite.Migrate(ctx, db, nil)} {
			require.ErrorAs(t, err, new(*store.UnusableError))
			assert.ErrorContains(t, err, "("+name+")")
		}
		_, err = db.ExecContext(ctx, definition)
		require.NoError(t, err)
	}
	assert.NoError(t, sqlite.Migrate(ctx, db, nil))
}

func TestNewJobsFromTheTriggerOfTheDocs(t *testing.T) {
	t.Parallel()
	n := newJobsIn(t, migratedFile(t), "CREATE TABLE orders (id PRIMARY KEY); "+backendtest.BlockOfNewJobs(t, "../..", "json_object"))
	n.Exec(t, "INSERT INTO orders VALUES (42)")
	var last int
	require.NoError(t, n.SQL.QueryRowContext(t.Context(), "INSERT INTO orders VALUES ('a') RETURNING rowid").Scan(&last))
	assert.Equal(t, 2, last)

	// SQLite passes OR IGNORE on to the statements of triggers.
	_, err := n.SQL.ExecContext(t.Context(), "INSERT OR IGNORE INTO orders VALUES ('schedule/1')")
	require.ErrorContains(t, err, "id_is_not_reserved")
	var orders int
	require.NoError(t, n.SQL.QueryRowContext(t.Context(), "SELECT count(*) FROM orders").Scan(&orders))
	assert.Equal(t, 2, orders)

	require.Equal(t, []string{"42", "a"}, n.TakeIDs(t, "send-invoice"))
	assert.JSONEq(t, `{"id": 42}`, string(n.Jobs(t, "send-invoice")[0].Payload))
}

// The triggers run in the SQLite of the program that inserts, which can be much older than the store's.
func TestNewJobsFromTheShell(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	if _, err := exec.LookPath("sqlite3"); err != nil {
		t.Skip("this test needs the shell sqlite3 in PATH")
	}
	path := migratedFile(t)
	// SQLite checks all triggers of a file when a table changes.
	script := []string{"BEGIN; CREATE TABLE own (a, b); ALTER TABLE own DROP COLUMN b; ALTER TABLE own RENAME TO orders;"}
	payloads := backendtest.Payloads()
	for i, payload := range payloads {
		script = append(script, fmt.Sprintf("INSERT INTO countersign_new_jobs (kind, id, payload) VALUES ('any', %d, CAST(x'%x' AS TEXT));", i, payload))
	}
	shell := exec.CommandContext(t.Context(), "sqlite3", path)
	shell.Stdin = strings.NewReader(strings.Join(script, "\n") + "\nCOMMIT;\n")
	out, _ := shell.CombinedOutput() // it goes on after a row that is refused, and fails in the end
	require.Contains(t, string(out), "new_jobs refuses the row")

	isJob := map[string]bool{}
	for _, id := range newJobsIn(t, path, "SELECT a FROM orders").TakeIDs(t, "any") {
		isJob[id] = true
	}
	for i, payload := range payloads {
		assert.Equal(t, backendtest.IsPayload(payload), isJob[strconv.Itoa(i)], "%.200s", payload)
	}
}

// An insert holds the file's write lock.
func TestNewJobsAreCheckedInLinearTime(t *testing.T) {
	tier.Thorough(t)
	const size, mostUnits = occurrence.MaxPayloadBytes / 8, 25
	n := newJobsIn(t, migratedFile(t), "SELECT 1")
	for name, payload := range backendtest.AwkwardPayloads(size) {
		units := cputime.Units(func() { n.Exec(t, "INSERT INTO {table} (kind, payload) VALUES ('any', $1)", payload) })
		assert.Less(t, units, float64(mostUnits), name)
	}
	assert.Empty(t, n.Take(t))
}

package postgres_test

import (
	"context"
	"log/slog"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These tests run the commands of docs/run/restore.md.

// blockOfManual returns the block of code in that page that has a text.
func blockOfManual(t *testing.T, text string) string {
	t.Helper()
	page, err := os.ReadFile("../../docs/run/restore.md")
	require.NoError(t, err)
	blocks := regexp.MustCompile("(?s)```\\w+\n(.*?)```").FindAllStringSubmatch(string(page), -1)
	at := slices.IndexFunc(blocks, func(block []string) bool { return strings.Contains(block[1], text) })
	require.GreaterOrEqual(t, at, 0, "no block has %q", text)
	return blocks[at][1]
}

// A terminal runs the manual's commands with the programs of a server, in an empty folder.
type terminal struct {
	t      *testing.T
	folder string
	env    []string
	urls   *strings.Replacer
}

// newTerminal takes pairs of a URL in the manual and the URL to use in its place.
func newTerminal(t *testing.T, server string, urls ...string) terminal {
	var bin string
	require.NoError(t, adminQuery(server, &bin, "SELECT setting FROM pg_config WHERE name = 'BINDIR'"))
	if _, err := exec.LookPath(filepath.Join(bin, "pg_dump")); err != nil {
		t.Skip("the server's programs are not on this machine")
	}
	config, err := pgconn.ParseConfig(server)
	require.NoError(t, err)
	env := []string{
		"PATH=" + bin, "PGSSLMODE=disable",
		"PGHOST=" + config.Host, "PGPORT=" + strconv.Itoa(int(config.Port)), "PGUSER=" + config.User,
	}
	return terminal{t: t, folder: t.TempDir(), env: env, urls: strings.NewReplacer(urls...)}
}

// try runs the block that has a text, and stops at the first command that fails.
func (m terminal) try(text string) (output string, _ error) {
	return m.tryScript(blockOfManual(m.t, text))
}

func (m terminal) tryScript(script string) (output string, _ error) {
	shell := exec.CommandContext(m.t.Context(), "sh", "-ec", m.urls.Replace(script))
	shell.Dir = m.folder
	shell.Env = m.env
	out, err := shell.CombinedOutput()
	return string(out), err
}

func (m terminal) run(text string) (output string) {
	m.t.Helper()
	output, err := m.try(text)
	require.NoError(m.t, err, output)
	return output
}

// privateServer returns the URL of a new server, without parameters, and the function that restarts it.
func privateServer(t *testing.T) (url string, restart func(context.Context) error) {
	server, restart := serverenv.Postgres.Own(t)
	if restart == nil {
		t.Skip("needs a server of its own")
	}
	url, _, _ = strings.Cut(server, "?")
	return url, restart
}

// keysOfDueJobs opens a database, and runs the jobs of the kind "charge" that are due. It returns their idempotency
// keys by their payloads.
func keysOfDueJobs(t *testing.T, dsn string) map[int]string {
	t.Helper()
	s, err := open(t.Context(), dsn)
	require.NoError(t, err)
	defer s.Close()
	worker := occurrence.WorkerOptions{TakeNewJobs: true, Concurrency: 1}
	service := app.New(s, app.Options{Keep: app.Forever, Logger: slog.New(slog.DiscardHandler), Worker: worker})
	keys := map[int]string{}
	charge := occurrence.Define[int]("charge", occurrence.JobOptions{})
	charge.Handle(service.Worker, func(_ context.Context, order int, job occurrence.Claimed) error {
		keys[order] = job.GlobalID
		return nil
	})
	require.NoError(t, service.RunDue(t.Context()))
	return keys
}

const insertFirstCharge = "INSERT INTO countersign.new_jobs (kind, id, payload) VALUES ('charge', '1', '1')"

// createStore runs a worker on a new database, which gives it an id.
func createStore(t *testing.T, server string) (dsn string) {
	dsn = emptyDatabase(t, server)
	require.Empty(t, keysOfDueJobs(t, dsn))
	return dsn
}

func TestCopiesOfAPreparedTemplateHaveTheirOwnKeys(t *testing.T) {
	tier.Thorough(t)
	server, _ := privateServer(t)
	template := createStore(t, server)
	keyInCopy := func() string {
		name := newName()
		require.NoError(t, adminExec(server, "CREATE DATABASE "+name+" TEMPLATE "+path.Base(template)))
		require.NoError(t, adminExec(named(server, name), insertFirstCharge))
		keys := keysOfDueJobs(t, named(server, name))
		require.Len(t, keys, 1)
		return keys[1]
	}
	shared := keyInCopy()
	assert.Equal(t, shared, keyInCopy(), "the manual warns of this")
	require.NoError(t, adminExec(template, blockOfManual(t, "DELETE FROM")))
	first := keyInCopy()
	assert.NotEqual(t, first, keyInCopy())

	require.NoError(t, adminExec(template, insertFirstCharge))
	used := keysOfDueJobs(t, template)[1]
	require.NoError(t, adminExec(template, blockOfManual(t, "gen_random_uuid")))
	require.NoError(t, adminExec(template, "DELETE FROM countersign.occurrences; DELETE FROM countersign.occurrence_ids"))
	assert.NotContains(t, []string{used, ""}, keyInCopy())
}

func TestRestoreKeepsTheKeysOrFails(t *testing.T) {
	tier.Thorough(t)
	server, _ := privateServer(t)
	shop := createStore(t, server)
	restored := named(server, "restored")
	m := newTerminal(t, server, "postgres://localhost/shop", shop, "postgres://localhost/restored", restored)
	require.NoError(t, adminExec(shop, insertFirstCharge))
	m.run("--format=custom")
	want := keysOfDueJobs(t, shop)
	require.Len(t, want, 1)

	m.run("pg_restore")
	assert.Equal(t, want, keysOfDueJobs(t, restored))

	migrated := createStore(t, server)
	_, restore, _ := strings.Cut(blockOfManual(t, "pg_restore"), "\n")
	restore = strings.Replace(restore, "postgres://localhost/restored", migrated, 1)
	onlyRows := strings.Replace(restore, "pg_restore", "pg_restore --data-only", 1)
	for _, command := range []string{restore, onlyRows} {
		output, err := m.tryScript(command)
		require.Error(t, err)
		assert.Contains(t, output, "already exists")
	}
	require.NoError(t, adminExec(migrated, blockOfManual(t, "TRUNCATE")))
	output, err := m.tryScript(onlyRows)
	require.NoError(t, err, output)
	assert.Equal(t, want, keysOfDueJobs(t, migrated))
}

func TestLogicalReplicationKeepsKeysAndDelays(t *testing.T) {
	tier.Thorough(t)
	oldServer, restart := privateServer(t)
	require.NoError(t, adminExec(oldServer, "ALTER SYSTEM SET wal_level = logical"))
	require.NoError(t, restart(t.Context()))
	newServer, _ := privateServer(t)
	from, to := createStore(t, oldServer), emptyDatabase(t, newServer)
	m := newTerminal(t, oldServer, "postgres://old/shop", from, "postgres://new/shop", to)
	run := func(script string) string { // for the steps that Postgres's own manual explains
		output, err := m.tryScript(script)
		require.NoError(t, err, output)
		return output
	}
	await := func(url, query string) {
		backendtest.Await(t, query, func() bool { return run(`psql -XAt `+url+` -c "`+query+`"`) == "t\n" })
	}

	require.NoError(t, adminExec(from, insertFirstCharge))
	run("pg_dump --schema-only --file=schema.sql postgres://old/shop")
	run("psql -X --set ON_ERROR_STOP=1 --file=schema.sql postgres://new/shop")
	require.NoError(t, adminExec(to, "ALTER TABLE countersign.new_jobs DISABLE TRIGGER ALL")) // as migration tools ask
	run(`psql -X postgres://old/shop -c "CREATE PUBLICATION moved FOR ALL TABLES"`)
	run(`psql -X postgres://new/shop -c "CREATE SUBSCRIPTION moved CONNECTION 'postgres://old/shop' PUBLICATION moved"`)
	await("postgres://new/shop", "SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel")
	const insert = "INSERT INTO countersign.new_jobs (kind, id, payload, delay) VALUES "
	require.NoError(t, adminExec(from, insert+"('charge', '2', '2', NULL), ('charge', '3', '3', '3 days')"))
	await("postgres://old/shop",
		"SELECT confirmed_flush_lsn >= pg_current_wal_lsn() FROM pg_replication_slots WHERE slot_name = 'moved'")
	m.run("new_jobs_number_seq")
	run(`psql -X postgres://new/shop -c "DROP SUBSCRIPTION moved"`)
	m.run("ENABLE ALWAYS")
	const triggers = "SELECT array_agg(tgname || ' ' || tgenabled::text ORDER BY tgname) FROM pg_trigger"
	var before, after []string
	require.NoError(t, adminQuery(from, &before, triggers))
	require.NoError(t, adminQuery(to, &after, triggers))
	assert.Equal(t, before, after)

	require.NoError(t, adminExec(to, insert+"('charge', '4', '4', '3 days')")) // its number must be free
	want := keysOfDueJobs(t, from)
	require.Len(t, want, 2)
	assert.Equal(t, want, keysOfDueJobs(t, to))
}

func TestTablesThatAreEmptiedUnderAnOpenStore(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := migratedDatabase(t, serverDSN(t))
	var tables []string
	for _, table := range engine.Tables() {
		tables = append(tables, `countersign."`+table.Name+`"`)
	}
	truncate := "TRUNCATE " + strings.Join(tables, ", ")
	backendtest.EmptiedTables(t, func(t *testing.T) store.Backend { return openUntilEnd(t, dsn) },
		func(t *testing.T) { require.NoError(t, adminExec(dsn, truncate)) })

	require.NoError(t, adminExec(dsn, "TRUNCATE countersign.schema_versions"))
	require.ErrorContains(t, errorOf(open(t.Context(), dsn)), "must leave out countersign.schema_versions")
	require.NoError(t, adminExec(dsn, truncate))
	openUntilEnd(t, dsn)
}

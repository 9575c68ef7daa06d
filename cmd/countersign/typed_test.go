package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/command"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A shell runs commands on one store, which DATABASE_URL names.
type shell struct {
	*testing.T
	db     backend
	tables string
}

// newShell returns a shell on an empty SQLite store.
func newShell(t *testing.T) *shell {
	t.Helper()
	const tables = "typed_"
	file := migratedFile(t, "-tables", tables)
	return openShell(t, file, "sqlite://"+file, tables)
}

// newPostgresShell names its database as SQLAlchemy does.
func newPostgresShell(t *testing.T) *shell {
	t.Helper()
	dsn := serverenv.Postgres.Address(t)
	url := regexp.MustCompile(`^postgres(ql)?://`).ReplaceAllLiteralString(dsn, "postgresql+psycopg://")
	return openShell(t, dsn, url, fmt.Sprintf("typed_%x_", rand.Uint64()))
}

func newMongoShell(t *testing.T) *shell {
	t.Helper()
	uri := serverenv.Mongo.Address(t)
	return openShell(t, uri, uri, fmt.Sprintf("typed_%x_", rand.Uint64()))
}

// openShell opens a store by its name, and lets commands find it by its URL.
func openShell(t *testing.T, name, url, tables string) *shell {
	t.Helper()
	t.Setenv(databaseVariable, "")
	t.Setenv(commonVariable, url+"\r")
	db, err := openForTest(t, name, tables, command.Create)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, errors.Join(dropTables(db, tables), db.Close())) })
	return &shell{T: t, db: db, tables: tables}
}

func dropTables(db backend, tables string) error {
	ctx := context.Background()
	switch db := db.(type) {
	case *postgres.Store:
		_, err := db.Pool().Exec(ctx, "DROP SCHEMA "+tables+" CASCADE")
		return err
	case *mongo.Store:
		names, err := db.Database().ListCollectionNames(ctx, map[string]any{"name": map[string]any{"$regex": "^" + tables}})
		for _, name := range names {
			err = errors.Join(err, db.Database().Collection(name).Drop(ctx))
		}
		return err
	}
	return nil
}

// run runs a line, requires an exit code, and returns all that was printed.
func (s *shell) run(code int, line string) string {
	s.Helper()
	got, out, errs := runCommand(s.T, "", append([]string{"-tables", s.tables}, strings.Fields(line)...)...)
	require.Equal(s, code, got, "%s\n%s%s", line, out, errs)
	return out + errs
}

// stdout is run for a command that succeeds, without the progress that it prints to stderr on a slow machine.
func (s *shell) stdout(line string) []byte {
	s.Helper()
	code, out, errs := runCommand(s.T, "", append([]string{"-tables", s.tables}, strings.Fields(line)...)...)
	require.Zero(s, code, "%s\n%s%s", line, out, errs)
	return []byte(out)
}

func tenant(name string) countersign.Scope {
	return countersign.Namespace{EventStore: "shop", Name: name}.Scope()
}

// record records a job, and returns its id.
func (s *shell) record(scope countersign.Scope, r occurrence.Record) string {
	s.Helper()
	_, err := s.db.RegisterTriggers(s.Context(), trigger.RegisterTriggers{EventStore: scope.EventStore, Triggers: []trigger.Trigger{{ID: r.Trigger, Schema: []byte("true")}}})
	require.NoError(s, err)
	r.Payload = []byte("1")
	recorded, err := s.db.RecordOccurrences(s.Context(), occurrence.RecordOccurrences{Scope: scope, Records: []occurrence.Record{r}})
	require.NoError(s, errors.Join(err, recorded[0].Err))
	return recorded[0].ID
}

func (s *shell) claim(scope countersign.Scope, trigger string) occurrence.Claimed {
	s.Helper()
	jobs, err := s.db.ClaimOccurrences(s.Context(), occurrence.ClaimOccurrences{Scope: scope, Triggers: []string{trigger}, Worker: "w"})
	require.NoError(s, err)
	require.Len(s, jobs, 1)
	return jobs[0]
}

func (s *shell) quarantine(scope countersign.Scope, trigger, id string) string {
	s.Helper()
	s.record(scope, occurrence.Record{Trigger: trigger, IdempotencyID: id})
	job := s.claim(scope, trigger)
	_, err := s.db.FailOccurrence(s.Context(), occurrence.FailOccurrence{Scope: scope, Lease: job.Lease, Error: "away", Never: true})
	require.NoError(s, err)
	return job.ID
}

// twins returns two ids of the user's whose jobs have ids that begin with the same four digits.
func twins(scope countersign.Scope, trigger string) (a, b, prefix string) {
	byPrefix := map[string]string{}
	for i := 0; ; i++ {
		b = fmt.Sprint("twin-", i)
		prefix = occurrence.ID(scope, trigger, b)[:4]
		if a = byPrefix[prefix]; a != "" {
			return a, b, prefix
		}
		byPrefix[prefix] = b
	}
}

func TestOperatorsTypeWhatTheyKnow(t *testing.T) {
	s := newShell(t)
	eu := tenant("eu")
	first := s.quarantine(eu, "invoice", "order-1")
	second := s.quarantine(tenant("us"), "invoice", "order-2")
	other := s.quarantine(eu, "ship", "order-1")
	running := s.record(eu, occurrence.Record{Trigger: "export", IdempotencyID: "order-3"})
	s.claim(eu, "export")
	a, b, prefix := twins(eu, "remind")
	later := s.record(eu, occurrence.Record{Trigger: "remind", IdempotencyID: a, NotBefore: time.Now().Add(time.Hour)})
	twin := s.record(eu, occurrence.Record{Trigger: "remind", IdempotencyID: b, NotBefore: time.Now().Add(time.Hour)})
	schedule := occurrence.Schedule{ID: "nightly", Trigger: "export", Cron: "0 3 * * *", Payload: []byte("1")}
	require.NoError(s, s.db.SetSchedule(s.Context(), occurrence.SetSchedule{Scope: eu, Schedule: schedule}))

	for line, want := range map[string][]string{
		"list jobs":                        {first, second, other},
		"list jobs -newest -since 1w":      {other, second, first},
		"list invoice":                     {first, second},
		"list -trigger invoice -tenant us": {second},
		"-state running list":              {running},
		"list jobs -since 2999-01-01":      nil,
		"find " + first[:8]:                {first},
	} {
		var got []string
		for _, field := range strings.Fields(s.run(0, line)) {
			if id, isJob := strings.CutPrefix(field, "job/"); isJob {
				got = append(got, id)
			}
		}
		assert.Equal(s, want, got, line)
	}
	assert.Regexp(s, `schedule/shop/eu/nightly +active +\S+T03:00:00Z +export every day at 03:00`, s.run(0, "list schedules"))
	for _, name := range []string{second[:8], "job/" + second[:8], "order-2"} {
		assert.Contains(s, s.run(0, "show "+name), "1  job/"+second)
	}
	ambiguous := s.run(exitError, "cancel -reason r job/"+prefix)
	assert.Contains(s, ambiguous, "ambiguous")
	assert.Contains(s, ambiguous, later)
	assert.Contains(s, ambiguous, twin)

	assert.Contains(s, s.run(0, "show job/"+later), "to run it now")
	s.run(0, "run -reason r "+later[:12])
	assert.Equal(s, later, s.claim(eu, "remind").ID)

	assert.Contains(s, s.run(0, "retry -reason r -dry-run invoice"), "would retry 2 of 2 records")
	assert.Contains(s, s.run(0, "retry -reason r invoice"), "2 records: 2 done")
	list := s.run(0, "list")
	assert.Contains(s, list, other)
	assert.NotContains(s, list, "invoice")
}

func TestActionsOnAllThatAFilterFinds(t *testing.T) {
	s := newShell(t)
	for _, name := range []string{"eu", "us"} {
		s.quarantine(tenant(name), "invoice", "1")
		s.record(tenant(name), occurrence.Record{Trigger: "remind", IdempotencyID: "2", NotBefore: time.Now().Add(time.Hour)})
	}
	before := s.run(0, "export")
	for _, line := range []string{"cancel invoice", "cancel trigger/shop/eu/invoice", "retry jobs", "run remind", "pause triggers", "cancel -state waiting"} {
		assert.Contains(t, s.run(exitError, line+" -reason r"), "add -all", line)
	}
	assert.Contains(t, s.run(exitError, "pause -reason r invoice"), "several job kinds")
	assert.Contains(t, s.run(exitError, "retry -reason r -trigger invoce"), `"invoce" is neither`)
	assert.Contains(t, s.run(exitFound, "retry -reason r trigger/shop/eu/invoce"), "there is no trigger/")
	assert.Contains(t, s.run(exitError, "cancel -reason r 1"), "is an id of yours")
	assert.Contains(t, s.run(exitError, "cancel -reason r 4711"), "write job/4711")
	assert.Contains(t, s.run(exitFound, "retry -reason r -all -state waiting"), "2 records: 0 done, 0 changed meanwhile, 2 refused")
	_, seen, _ := strings.Cut(s.run(0, "cancel -reason r -dry-run invoice"), "replace -dry-run by: ")
	require.Equal(t, before, s.run(0, "export"))

	s.quarantine(tenant("asia"), "invoice", "1")
	assert.Contains(t, s.run(exitFound, "cancel -reason r invoice "+seen), "nothing was changed")
	assert.Contains(t, s.run(0, "cancel -reason r -all -tenant asia"), "1 done")
	assert.Contains(t, s.run(0, "cancel -reason r invoice "+seen), "2 done")
	assert.Contains(t, s.run(0, "run -reason r -all remind"), "2 done")
	assert.Contains(t, s.run(0, "pause -reason r -all remind"), "2 done")
	assert.Contains(t, s.run(0, "resume -reason r -all trigger/shop/eu/remind"), "1 done")
	assert.Equal(t, 1, strings.Count(s.run(0, "list triggers -state paused"), "trigger/"))
}

// What is skipped or resolved is gone, so these need a preview.
func TestDecisionsOnAllNeedAPreview(t *testing.T) {
	newSQLiteNight(t)
	for _, line := range []string{"skip partitions", "resolve -absent deliveries"} {
		args := append(strings.Fields(line), "-reason", "r")
		code, _, errs := runCommand(t, "", append(args, "-all")...)
		require.Equal(t, exitError, code)
		assert.Contains(t, errs, "-seen is missing")
		_, out, _ := runCommand(t, "", append(args, "-dry-run")...)
		_, seen, _ := strings.Cut(out, "replace -dry-run by: ")
		code, out, errs = runCommand(t, "", append(args, strings.Fields(seen)...)...)
		require.Zero(t, code, errs)
		assert.Contains(t, out, "1 record: 1 done")
	}
}

// Scripts that were written for release 1c69713 mean the trigger.
func TestTriggerWithTheNameOfAKind(t *testing.T) {
	s := newShell(t)
	job := s.quarantine(tenant("eu"), "deliveries", "1")
	assert.Contains(t, s.run(0, "list deliveries"), job)
	assert.Equal(t, "nothing\n", s.run(0, "list delivery"))
	assert.Contains(t, s.run(0, "pause -reason r deliveries"), "is now paused")
}

func TestFilesWithTheNamesOfKindsAndTriggers(t *testing.T) {
	s := newShell(t)
	job := s.quarantine(tenant("eu"), "invoice", "1")
	t.Chdir(t.TempDir())
	prefix := strings.TrimPrefix(job, "job/")[:12]
	for _, name := range []string{"jobs", "invoice", prefix} {
		require.NoError(t, os.WriteFile(name, []byte("a file"), 0o600))
	}
	for _, line := range []string{"list jobs", "list invoice", "show " + prefix} {
		assert.Contains(t, s.run(0, line), job)
	}
}

func TestJSONIsAlwaysJSON(t *testing.T) {
	newSQLiteNight(t)
	_, export, _ := runCommand(t, "", "export")
	folder := t.TempDir()
	used := map[string]bool{"console": true} // see TestConsole
	for _, c := range []struct {
		code int
		line string
	}{
		{exitFound, "status"}, {0, "list -limit 1"}, {0, "list schedules"}, {0, "find order"}, {0, "find -prefix order"}, {0, "show " + invoiceJob}, {0, "acts"},
		{0, "counts"}, {0, "errors"}, {0, "limits"}, {0, "limits -concurrency 2 -reason r send-invoice"}, {0, "erase -dry-run -id order-42"}, {0, "erase-tenant -dry-run default"},
		{0, "repair-retention -reason r"}, {exitError, "repair-retention"}, {0, "verify"}, {0, "export"}, {0, "version"}, {0, "prune -jobs 1w"}, {exitError, "prune -jobs 30ns"}, {exitError, "prune -dry-run -answers 30us"}, {0, "prune -dry-run -answers 2020-01-01"},
		{0, "migrate -dry-run DIR/a.db"}, {0, "migrate DIR/a.db"}, {0, "migrate DIR/a.db"}, {0, "migrate -dry-run DIR/a.db"},
		{0, "import -dry-run"}, {0, "import DIR/b.db"}, {exitError, "import DIR/b.db"}, {0, "confirm-keys -reason r -keys sqlite://DIR/a.db"},
		{0, "retry -reason r -dry-run send-invoice"}, {0, "retry -reason r send-invoice"}, {0, "retry -reason r send-invoice"},
		{0, "run -reason r " + invoiceJob}, {0, "cancel -reason r " + invoiceJob}, {exitFound, "cancel -reason r " + invoiceJob + " " + invoiceJob},
		{exitFound, "undo -reason r " + invoiceJob}, {0, "undo -reason r -dry-run send-invoice"}, {0, "dismiss -reason r -dry-run send-invoice"}, {exitError, "outcome -step s -result { -reason r " + invoiceJob},
		{exitFound, "signal -name s -value 1 -reason r " + invoiceJob}, {exitError, "signal -name s -value { -reason r " + invoiceJob},
		{exitFound, "drop-observer -reason r nobody"}, {0, "skip -reason r effect/order-42/confirm"}, {exitError, "resolve -absent -reason r delivery/x"},
		{0, "pause -reason r send-invoice"}, {0, "resume -reason r send-invoice"}, {0, "close -reason r owner/order-42"}, {0, "erase -reason r owner/order-42"},
		{exitFound, "replay -reason r delivery/x"}, {0, "withdraw -reason r -all -dry-run"},
		{exitFound, "letters -payload delivery/x"}, {0, "find -scan order-42"}, {exitError, "list -nonsense"}, {exitError, "status DIR/none.db"}, {exitFound, "show owner/nobody"}, {exitError, "mend"},
	} {
		args := append(strings.Fields(strings.ReplaceAll(c.line, "DIR", folder)), "-json")
		used[args[0]] = true
		code, out, errs := runCommand(t, export, args...)
		require.Equal(t, c.code, code, "%s: %s", c.line, errs)
		for line := range strings.Lines(out + errs) {
			var object map[string]any
			assert.NoError(t, json.Unmarshal([]byte(line), &object), "%s: %s", c.line, line)
		}
		if c.code == exitError {
			assert.Empty(t, out, "a script would take it for a record")
			assert.Contains(t, errs, `{"error":`)
		}
	}
	for _, name := range commandNames(t) {
		assert.True(t, used[name], name)
	}
}

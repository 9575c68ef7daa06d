package command_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/command"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These tests use only the public API, as the author of a backend must. Those of cmd/countersign cover each command in depth.

const (
	shopDSN = "ann:SECRET@tcp(db:3306)/shop"
	copyDSN = "ann:SECRET@tcp(db:3306)/copy"
)

// A server has the databases of a backend that the command knows nothing about, and the program for them.
type server struct {
	*testing.T
	program   command.Program
	databases map[string]*memory.Medium
	requests  []command.Request
	handles   int                           // that are open
	wrap      func(*handle) command.Backend // nil returns the handle
	input     string
}

type handle struct {
	*memory.Store
	server *server
}

func (h *handle) Close() error {
	h.server.handles--
	return h.Store.Close()
}

// newServer returns a server whose database shopDSN has tables, and is named by the environment.
func newServer(t *testing.T) *server {
	t.Chdir(t.TempDir())
	t.Setenv("COUNTERSIGN_DATABASE", shopDSN)
	t.Setenv("DATABASE_URL", "")
	s := &server{T: t, databases: map[string]*memory.Medium{shopDSN: memory.NewMedium()}}
	s.program = command.Program{Name: "shopctl", Open: s.open}
	return s
}

func (s *server) open(_ context.Context, req command.Request) (command.Backend, error) {
	s.requests = append(s.requests, req)
	if s.databases[req.Database] == nil {
		if req.Access != command.Create {
			return nil, &store.SchemaVersionError{}
		}
		s.databases[req.Database] = memory.NewMedium()
	}
	s.handles++
	h := &handle{memory.OpenWith(s.databases[req.Database], &memory.Options{Keys: req.Keys}), s}
	if s.wrap != nil {
		return s.wrap(h), nil
	}
	return h, nil
}

// failToOpen lets each later command fail with an error.
func (s *server) failToOpen(err error) {
	s.program.Open = func(context.Context, command.Request) (command.Backend, error) { return (*handle)(nil), err }
}

var recommendsCountersign = regexp.MustCompile(`countersign( [a-z-]|:[^f])`) // the store of the feed is countersign:feeds

// runArgs runs a command, and checks what holds for all of them.
func (s *server) runArgs(code int, args ...string) (out, errs string) {
	s.Helper()
	var stdout, stderr strings.Builder
	got := command.Run(s.Context(), s.program, args, strings.NewReader(s.input), &stdout, &stderr)
	all := stdout.String() + stderr.String()
	require.Equal(s, code, got, "%q\n%s", args, all)
	assert.Zero(s, s.handles, "%q has not closed each handle once", args)
	assert.NotContains(s, strings.ToUpper(all), "SECRET", "%q", args)
	if args[0] != "version" {
		assert.NotRegexp(s, recommendsCountersign, all, "%q", args)
	}
	return stdout.String(), stderr.String()
}

// run runs a line, and returns all that was printed.
func (s *server) run(code int, line string) string {
	s.Helper()
	out, errs := s.runArgs(code, strings.Fields(line)...)
	return out + errs
}

// quarantine makes a job of the trigger invoice fail for good, and returns its subject.
func (s *server) quarantine(id string) string {
	s.Helper()
	db := memory.Open(s.databases[shopDSN])
	defer db.Close()
	require.NoError(s, db.InTx(s.Context(), func(ctx context.Context, tx *memory.Tx) error { return tx.Record(ctx, "invoice", id, "address") }))
	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	occurrence.Handle(w, "invoice", func(context.Context, string, occurrence.Claimed) error {
		return occurrence.Never(errors.New("no such user"))
	})
	_, err := w.RunDue(s.Context())
	require.NoError(s, err)
	return "job/" + occurrence.ID(countersign.DefaultScope(), "invoice", id)
}

func TestCommandsWorkOnAnotherBackend(t *testing.T) {
	s := newServer(t)
	first := s.quarantine("order-1")
	second := s.quarantine("order-2")
	for _, c := range []struct {
		line   string
		access command.Access
		code   int
		want   string
	}{
		{"status", command.Read, 1, "2 need attention:\n  shopctl list\n"},
		{"list", command.Read, 0, second},
		{"list " + shopDSN, command.Read, 0, second},
		{"find order-1", command.Read, 0, first},
		{"find -scan order-2", command.Read, 0, second},
		{"show " + first[:12], command.Read, 0, "shopctl retry -reason WHY " + first},
		{"letters -payload delivery/none", command.Read, 1, "shopctl: there is no delivery/none"},
		{"cancel -reason test -dry-run " + first, command.Write, 0, "would be cancelled"},
		{"cancel -reason test " + first, command.Write, 0, "is now cancelled"},
		{"erase -reason asked " + first, command.Write, 0, "is now"},
		{"retry -reason repaired invoice", command.Write, 0, "1 record: 1 done"},
		{"pause -reason night invoice", command.Write, 0, "is now paused"},
		{"acts", command.Read, 0, "repaired"},
		{"prune -jobs 30d", command.Write, 0, "were deleted"},
		{"prune -job-ids 2020-01-01 -jobs 2020-01-01", command.Write, 0, "0 job ids"},
		{"verify", command.Read, 0, "every record keeps the rules"},
		{"export", command.Read, 0, `"records":`},
		{"migrate -json", command.Create, 0, `{"result":"migrated"}`},
	} {
		s.requests = nil
		assert.Contains(t, s.run(c.code, c.line), c.want, c.line)
		require.Len(t, s.requests, 1, c.line)
		assert.Equal(t, c.access, s.requests[0].Access, c.line)
		assert.Equal(t, shopDSN, s.requests[0].Database, c.line)
	}
	assert.Contains(t, s.run(0, "version"), "shopctl, built with countersign ")
}

func TestStoreIsCopied(t *testing.T) {
	s := newServer(t)
	s.quarantine("order-1")
	export, _ := s.runArgs(0, "export")
	require.NoError(t, os.WriteFile("dump", []byte(export), 0o600))
	for i, c := range []struct{ name, environment, input, line string }{
		{copyDSN, "", "", "NEW dump"}, {copyDSN, "NEW", "", "dump"}, {copyDSN, shopDSN, export, "NEW"},
		{"file.bolt", shopDSN, export, "NEW -"}, {"file.bolt", "", "", "NEW dump"},
	} {
		name := fmt.Sprint(c.name, i)
		if c.name != copyDSN {
			require.NoError(t, os.WriteFile(name, []byte("\x00\x00 a database"), 0o600))
		}
		t.Setenv("COUNTERSIGN_DATABASE", strings.ReplaceAll(c.environment, "NEW", name))
		s.input = c.input
		s.run(0, "import "+strings.ReplaceAll(c.line, "NEW", name))
		again, _ := s.runArgs(0, "export", name)
		assert.Equal(t, export, again, c.line)
	}
}

func TestOnlyMigrateAndImportCreateTables(t *testing.T) {
	s := newServer(t)
	t.Setenv("COUNTERSIGN_DATABASE", copyDSN)
	for _, line := range []string{"status", "verify", "export", "acts", "prune", "retry -reason r job/1234", "console -operator ann", "console -operator ann -read-only"} {
		assert.Contains(t, s.run(2, line), "check its name. shopctl migrate creates them", line)
	}
	assert.NotContains(t, s.databases, copyDSN)
	s.run(0, "migrate")
	s.run(0, "status")
}

func TestHelpHasNothingOfTheBuiltInBackends(t *testing.T) {
	s := newServer(t)
	s.program.DatabaseHelp = "a DSN"
	names := regexp.MustCompile(`(?m)^  shopctl (\S+)`).FindAllStringSubmatch(s.run(0, "-h"), -1)
	require.GreaterOrEqual(t, len(names), 25)
	for _, name := range names {
		help := s.run(0, name[1]+" -h")
		assert.Contains(t, help, "For example:\n\n  shopctl "+name[1])
		assert.NotRegexp(t, `(?i)sql|postgres|mongo|shard|-tables|\.db\b`, help)
	}
	assert.Contains(t, s.run(0, "status -h"), "DATABASE is a DSN.")
	assert.NotContains(t, s.run(0, "migrate -h"), "-dry-run")
	for _, line := range []string{"migrate -dry-run", "migrate -shard", "status -tables other"} {
		assert.Contains(t, s.run(2, line), "not defined: "+strings.Fields(line)[1], line)
	}
	assert.Contains(t, s.run(2, "mend"), "see shopctl -h")
	assert.Empty(t, s.requests)
}

func TestProgramCanHaveTheFlagForTables(t *testing.T) {
	s := newServer(t)
	s.quarantine("order-1")
	s.program.TablesHelp = "the prefix"
	assert.Contains(t, s.run(1, "-tables eu_ status"), "shopctl list -tables eu_\n")
	assert.Equal(t, "eu_", s.requests[0].Tables)
	assert.Contains(t, s.run(0, "confirm-keys -h"), "-keys-tables")
}

func TestAdviceOfTheLibraryNamesTheProgram(t *testing.T) {
	s := newServer(t)
	s.failToOpen(&store.SchemaVersionError{Found: 1, Known: 2})
	assert.Contains(t, s.run(2, "status"), "run shopctl migrate")
}

// After an upgrade, the operator must not read that a database full of records has no tables.
func TestBackendWithoutVersionsMayHaveOldTables(t *testing.T) {
	s := newServer(t)
	s.failToOpen(&store.SchemaVersionError{})
	assert.Contains(t, s.run(2, "status"), "missing or out of date")
}

func TestEncryptedStoreNeedsNoKeys(t *testing.T) {
	s := newServer(t)
	keys := memory.NewMedium()
	s.databases["keys"] = keys
	db := memory.OpenWith(s.databases[shopDSN], &memory.Options{Keys: memory.Open(keys)})
	log := eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"})
	_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "bought", Schema: []byte("true")}}})
	require.NoError(t, err)
	mailer := eventlog.ObserverKey{Sequence: log, Name: "mailer"}
	observer, err := db.ClaimObserver(t.Context(), eventlog.ClaimObserver{Key: mailer, Holder: "one"})
	require.NoError(t, err)
	_, err = db.AppendEvents(t.Context(), eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{{Type: "bought", Source: "ann", Subject: "ann", Content: []byte(`"SECRET"`)}}})
	require.NoError(t, err)
	failed := []eventlog.PartitionProgress{{Source: "ann", Failed: true, Error: "amount is missing"}}
	_, err = db.SaveObserver(t.Context(), eventlog.SaveObserver{Key: mailer, Fence: observer.Fence, Next: 1, Partitions: failed})
	require.NoError(t, errors.Join(err, db.Close()))

	assert.Contains(t, s.run(0, "show -payload partition/shop/eu/log/mailer/ann"), "bought, number 0")
	assert.Contains(t, s.run(0, "status"), "shop/eu/log/mailer")
	s.run(0, "verify")
	s.run(0, "export")
	s.run(0, "confirm-keys -reason checked -keys keys")
	s.run(0, "migrate "+copyDSN)
	assert.Contains(t, s.run(2, "confirm-keys -reason checked -keys "+copyDSN), "is not the one")
}

// A narrowWrapper has only the methods that it must have.
type narrowWrapper struct{ command.Backend }

// A foreignBackend stands for one that is not built on the engine.
type foreignBackend struct {
	command.Backend
	port.Carrier
}

func TestBackendIsToldWhatItLacks(t *testing.T) {
	s := newServer(t)
	job := s.quarantine("order-1")
	s.input, _ = s.runArgs(0, "export")
	dryRun := "retry -reason r -dry-run " + job

	s.wrap = func(h *handle) command.Backend { return store.Wrap(h) }
	for _, line := range []string{"list", "verify", "export", "prune", dryRun} {
		s.run(0, line)
	}
	assert.Contains(t, s.run(2, "import "+copyDSN), "would bypass the wrapper store.Wrapper")

	s.wrap = func(h *handle) command.Backend { return narrowWrapper{h} }
	for _, line := range []string{"verify", "list", "prune", dryRun, "confirm-keys -reason r -keys " + copyDSN} {
		assert.Contains(t, s.run(2, line), "let it embed store.Wrapper", line)
	}

	s.wrap = func(h *handle) command.Backend { return foreignBackend{h, port.Pass(nil)} }
	assert.Contains(t, s.run(1, "status"), "1 needs attention")
	assert.Contains(t, s.run(0, "list"), job)
	for _, line := range []string{"verify", "export", "import " + copyDSN} {
		assert.Contains(t, s.run(2, line), "built on package engine", line)
	}
}

type failingCloser struct{ *handle }

func (f failingCloser) Close() error {
	return errors.Join(f.handle.Close(), errors.New("lost "+shopDSN))
}

func TestMistakesOfTheAuthorAreErrors(t *testing.T) {
	s := newServer(t)
	s.wrap = func(h *handle) command.Backend { return failingCloser{h} }
	for _, line := range []string{"status", "migrate"} {
		assert.Contains(t, s.run(2, line), "lost DATABASE")
	}
	s.program.Open = func(context.Context, command.Request) (command.Backend, error) { return nil, nil }
	assert.Contains(t, s.run(2, "status"), "neither a backend nor an error")
	s.program = command.Program{}
	assert.Contains(t, s.run(2, "status"), filepath.Base(os.Args[0])+": this program can't open a database")
}

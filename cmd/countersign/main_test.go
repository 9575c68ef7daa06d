package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/nokeys"
	"github.com/countersign/countersign/internal/testing/harness/tour"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/ops/command"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Scripts and operators rely on these.
const (
	exitFound = 1
	exitError = 2

	databaseVariable = "COUNTERSIGN_DATABASE"
	commonVariable   = "DATABASE_URL"

	placeholderReason = "WHY"
	placeholderResult = "JSON"
)

// patientProgram never says that a server is slow. Tests compare stderr, also on a slow machine.
var patientProgram = newProgram(time.Hour)

// A backend is what each built-in store has.
type backend interface {
	store.Backend
	store.Transactor
	retention.Store
	io.Closer
}

func openForTest(t *testing.T, name, tables string, a command.Access) (backend, error) {
	db, err := open(t.Context(), command.Request{Database: name, Tables: tables, Access: a, Keys: nokeys.Store{}})
	if err != nil {
		return nil, err
	}
	return db.(backend), nil
}

// commandNames returns the commands that the help lists.
func commandNames(t *testing.T) (all []string) {
	t.Helper()
	for _, match := range regexp.MustCompile(`(?m)^  countersign (\S+)`).FindAllStringSubmatch(succeed(t, "-h"), -1) {
		all = append(all, match[1])
	}
	require.GreaterOrEqual(t, len(all), 25)
	return all
}

func runCommand(t *testing.T, in string, args ...string) (code int, out, errs string) {
	t.Helper()
	var stdout, stderr bytes.Buffer
	code = command.Run(t.Context(), patientProgram, args, strings.NewReader(in), &stdout, &stderr)
	return code, stdout.String(), stderr.String()
}

// A store is copied to other databases, and each copy has the same records.
func TestCopiesAreTheSame(t *testing.T) {
	first := filepath.Join(t.TempDir(), "first.db")
	db, err := sqlite.Open(t.Context(), first, nil)
	require.NoError(t, err)
	tour.Take(t, db)
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 2, Bytes: []byte("\xff\x00<&>")}
	_, err = db.CommitOwner(t.Context(), durable.Commit{Owner: "an owner", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload, payload)})
	require.NoError(t, err)
	require.NoError(t, db.Close())
	code, export, errs := runCommand(t, "", "export", first)
	require.Zero(t, code, errs)
	code, out, errs := runCommand(t, "", "verify", first)
	require.Zero(t, code, out+errs)

	dsn := serverenv.Postgres.Address(t)
	schema := fmt.Sprintf("copy_%x", rand.Uint64())
	defer func() {
		db, err := postgres.Open(t.Context(), dsn, nil)
		require.NoError(t, err)
		_, err = db.Pool().Exec(t.Context(), "DROP SCHEMA IF EXISTS "+schema+" CASCADE")
		require.NoError(t, err)
		require.NoError(t, db.Close())
	}()
	for _, copied := range [][]string{{filepath.Join(t.TempDir(), "second.db")}, {"-tables", schema, dsn}} {
		code, _, errs = runCommand(t, export, append([]string{"import"}, copied...)...)
		require.Zero(t, code, errs)
		code, again, errs := runCommand(t, "", append([]string{"export"}, copied...)...)
		require.Zero(t, code, errs)
		assert.Equal(t, export, again)
		code, _, errs = runCommand(t, export, append([]string{"import"}, copied...)...)
		assert.Equal(t, exitError, code)
		assert.Contains(t, errs, "not empty")
	}
}

// The command has no keys, and shows all the rest.
func TestEncryptedEvents(t *testing.T) {
	file, key := filepath.Join(t.TempDir(), "shop.db"), eventlog.ObserverKey{Sequence: eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"}), Name: "mailer"}
	db, err := sqlite.Open(t.Context(), file, &sqlite.Options{Keys: memory.New()})
	require.NoError(t, err)
	_, err = db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "bought", Schema: []byte("true")}}})
	require.NoError(t, err)
	_, err = db.ClaimObserver(t.Context(), eventlog.ClaimObserver{Key: key, Holder: "one"})
	require.NoError(t, err)
	_, err = db.AppendEvents(t.Context(), eventlog.AppendEvents{Sequence: key.Sequence, Events: []eventlog.Event{{Type: "bought", Source: "ann", Subject: "ann", Content: []byte("1")}}})
	require.NoError(t, err)
	require.NoError(t, db.Close())
	code, out, errs := runCommand(t, "", "status", file)
	assert.Zero(t, code, errs)
	assert.Contains(t, out, "shop/eu/log/mailer")
}

func TestVerifyPrintsWhatIsWrong(t *testing.T) {
	name := filepath.Join(t.TempDir(), "shop.db")
	db, err := sqlite.Open(t.Context(), name, nil)
	require.NoError(t, err)
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	_, err = db.CommitOwner(t.Context(), durable.Commit{Owner: "order-42", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload, payload)})
	require.NoError(t, err)
	_, err = db.DB().ExecContext(t.Context(), "DELETE FROM countersign_history WHERE position = 1")
	require.NoError(t, err)
	require.NoError(t, db.Close())
	code, out, _ := runCommand(t, "", "verify", name)
	assert.Equal(t, exitFound, code)
	assert.Equal(t, "owner \"order-42\", history at position 2: history_gap: it follows position 0\n", out)
	code, out, _ = runCommand(t, "", "verify", "-json", name)
	assert.Equal(t, exitFound, code)
	assert.Contains(t, out, `"rule":"history_gap"`)
}

func TestMistakesAreErrors(t *testing.T) {
	name := filepath.Join(t.TempDir(), "none.db")
	for _, args := range [][]string{nil, {"verify"}, {"verify", "a", "b"}, {"repair", name}, {"verify", name}, {"verify", "postgres://%"}, {"verify", "-x", name}} {
		code, _, errs := runCommand(t, "", args...)
		assert.Equal(t, exitError, code, args)
		assert.NotEmpty(t, errs)
	}
	_, err := os.Stat(name)
	assert.True(t, os.IsNotExist(err), "verify has made a file")
	good := filepath.Join(t.TempDir(), "good.db")
	for _, line := range []string{"{", `{"table":"none"}`, `{"table":"store","row":{"name":"a"}}`, `{"table":"store","row":{"name":1,"value":"b"}}`, `{"table":"store","row":{"name":"a","value":"b","x":1}}`} {
		code, _, errs := runCommand(t, line+"\n", "import", good)
		assert.Equal(t, exitError, code, line)
		assert.Contains(t, errs, "line 1")
	}
}

func TestVersionNeedsNoDatabase(t *testing.T) {
	for _, database := range []string{"", "postgres://%"} {
		t.Setenv(databaseVariable, database)
		var printed struct {
			Version string `json:"version"`
			Go      string `json:"go"`
		}
		require.NoError(t, json.Unmarshal([]byte(succeed(t, "version", "-json")), &printed))
		assert.NotEmpty(t, printed.Version)
		assert.Equal(t, "countersign "+printed.Version+" "+printed.Go+"\n", succeed(t, "version"))
	}
	assert.NotContains(t, succeed(t, "version", "-h"), "DATABASE")
	code, _, _ := runCommand(t, "", "version", "shop.db")
	assert.Equal(t, exitError, code)
}

package main

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/serverenv"
	"github.com/countersign/countersign/internal/testing/harness/tour"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func runCommand(t *testing.T, in string, args ...string) (code int, out, errs string) {
	t.Helper()
	var stdout, stderr bytes.Buffer
	code = run(t.Context(), args, strings.NewReader(in), &stdout, &stderr)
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

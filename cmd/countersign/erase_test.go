package main

import (
	"context"
	"encoding/base64"
	"path/filepath"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// succeed runs a command that must succeed, and returns its output.
func succeed(t *testing.T, args ...string) string {
	t.Helper()
	code, out, errs := runCommand(t, "", args...)
	require.Zero(t, code, errs)
	return out
}

func TestEraseJobAndAnswer(t *testing.T) {
	file := filepath.Join(t.TempDir(), "shop.db")
	db, err := sqlite.Open(t.Context(), file, nil)
	require.NoError(t, err)
	require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "mail", "1", "private"))
	job := occurrence.ID(countersign.DefaultScope(), "mail", "1")
	for _, id := range []string{"order", job} {
		_, err = once.Do(t.Context(), db, once.Message{Handler: "h", ID: id}, func(context.Context, *sqlite.Tx) (string, error) { return "private", nil })
		require.NoError(t, err)
	}
	require.NoError(t, db.Close())
	copies := func() int {
		return strings.Count(succeed(t, "export", file), base64.StdEncoding.EncodeToString([]byte(`"private"`)))
	}
	erase := []string{"erase", "-operator", "ann", "-reason", "asked", file, "job/" + job, "message/h/order"}
	assert.Equal(t, 2, strings.Count(succeed(t, append(erase, "-dry-run")...), "would be erased"))
	assert.Equal(t, 3, copies())
	for range 2 {
		assert.Equal(t, 2, strings.Count(succeed(t, erase...), "is now erased"))
	}
	assert.Zero(t, copies())
	assert.Equal(t, 3, strings.Count(succeed(t, "acts", file), "erase"))
	assert.Contains(t, succeed(t, "show", file, "message/h/order"), "erased")
	succeed(t, "verify", file)
	code, _, _ := runCommand(t, "", append(erase, "message/h/unknown")...)
	assert.Equal(t, exitFound, code)
}

func TestConfirmKeys(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, file := range []string{"shop.db", "keys.db", "new.db"} {
		succeed(t, "migrate", file)
	}
	confirm := []string{"confirm-keys", "-operator", "ann", "-reason", "checked", "shop.db", "-keys"}
	succeed(t, append(confirm, "keys.db")...)
	for _, wrong := range []string{"typo.db", "new.db"} {
		code, _, _ := runCommand(t, "", append(confirm, wrong)...)
		assert.NotZero(t, code, wrong)
	}
	assert.NoFileExists(t, "typo.db")
	succeed(t, append(confirm, "new.db", "-replace")...)
	assert.Equal(t, 2, strings.Count(succeed(t, "acts", "shop.db"), "confirm-keys"))
}

func TestImportStartsOver(t *testing.T) {
	t.Chdir(t.TempDir())
	db, err := sqlite.Open(t.Context(), "from.db", nil)
	require.NoError(t, err)
	require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "mail", "1", "hello"))
	require.NoError(t, db.Close())
	export := succeed(t, "export", "from.db")
	code, _, _ := runCommand(t, export[:len(export)-5], "import", "to.db")
	assert.NotZero(t, code)
	_, _, errs := runCommand(t, "", "status", "to.db")
	assert.Contains(t, errs, "not finished")
	code, _, errs = runCommand(t, export, "import", "to.db")
	require.Zero(t, code, errs)
	assert.Equal(t, export, succeed(t, "export", "to.db"))
}

func TestKeyStoreCanBeOnAServer(t *testing.T) {
	keys := newPostgresShell(t)
	succeed(t, "confirm-keys", "-reason", "checked", "-keys", serverenv.Postgres.Address(t), "-keys-tables", keys.tables, migratedFile(t))
}

package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/backend/builtin"
	"github.com/countersign/countersign/internal/operating/connstring"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// inEmptyFolder lets a test run in a folder of its own, without a database in the environment.
func inEmptyFolder(t *testing.T) string {
	t.Helper()
	folder := t.TempDir()
	t.Chdir(folder)
	t.Setenv(databaseVariable, "")
	t.Setenv(commonVariable, "")
	return folder
}

// uriPath returns an absolute path as a file: URI has it, which on Windows is /C:/folder/shop.db.
func uriPath(path string) string { return "/" + strings.TrimPrefix(filepath.ToSlash(path), "/") }

// noSuchFile returns the system's words for a file that does not exist.
func noSuchFile(t *testing.T) string {
	_, err := os.Open(filepath.Join(t.TempDir(), "missing"))
	require.ErrorIs(t, err, os.ErrNotExist)
	return errors.Unwrap(err).Error()
}

func TestNamesOfSQLiteFiles(t *testing.T) {
	folder := inEmptyFolder(t)
	code, _, errs := runCommand(t, "", "migrate", "sqlite://"+folder+"/my%20shop.db")
	require.Zero(t, code, errs)
	for _, name := range []string{
		"FILE", "file:FILE", "file://DIR/FILE?_busy_timeout=100", "sqlite:FILE", "sqlite://FILE", "sqlite3://./FILE", "SQLITE3:DIR/FILE", "sqlite://DIR/FILE",
		"sqlite:///FILE", "sqlite:///./FILE", "sqlite:///DIR/FILE", "sqlite+aiosqlite:///FILE", "sqlite://file:FILE",
	} {
		name = strings.NewReplacer("file://DIR", "file://"+uriPath(folder), "DIR", folder).Replace(name)
		good := strings.ReplaceAll(name, "FILE", "my shop.db")
		_, out, errs := runCommand(t, "", "status", good)
		assert.Equal(t, "nothing waits\n", out, "%s: %s", good, errs)
		wrong := strings.ReplaceAll(name, "FILE", "typo.db")
		for _, args := range [][]string{{"status", wrong}, {"retry", "-reason", "r", wrong, "job/1234"}} {
			code, _, errs := runCommand(t, "", args...)
			assert.Equal(t, exitError, code, args)
			assert.Contains(t, errs, "no such file", args)
		}
	}
	for name, want := range map[string]string{"sqlite:///new.db": "not clear", "none/new.db": "no such file", ".": "a folder", "sqlite://:memory:": "in memory", "mysql://db/shop": "none of"} {
		code, _, errs := runCommand(t, "", "migrate", name)
		assert.Equal(t, exitError, code, name)
		assert.Contains(t, errs, want, name)
	}
	files, err := filepath.Glob("*.db")
	require.NoError(t, err)
	assert.Equal(t, []string{"my shop.db"}, files)
}

func TestNamesOfServers(t *testing.T) {
	for name, want := range map[string]string{
		"postgresql://db/shop": "postgresql://db/shop", "postgresql+asyncpg://db/shop": "postgres://db/shop", "POSTGRES://db/Shop": "postgres://db/Shop",
		"mongodb+srv://db/Shop": "mongodb+srv://db/Shop", "MongoDB://db/Shop": "mongodb://db/Shop",
	} {
		got, err := builtin.Normalise(name)
		require.NoError(t, err)
		assert.Equal(t, want, got)
		assert.True(t, builtin.IsDatabase(name) && (connstring.IsPostgres(got) || connstring.IsMongo(got)), name)
	}
}

// Many shells have DATABASE_URL for another purpose. It counts last.
func TestArgumentsWinOverTheEnvironment(t *testing.T) {
	inEmptyFolder(t)
	t.Setenv(commonVariable, "sqlite://common.db")
	_, _, errs := runCommand(t, "", "status")
	assert.Contains(t, errs, "common.db, which DATABASE_URL names: no such file")
	for _, args := range [][]string{
		{"migrate", "first"}, {"import", "second", "-"}, {"list", "./first"}, {"list", "first", "jobs"},
		{"find", "second", "1"}, {"migrate", "jobs"}, {"list", "jobs", "jobs"},
	} {
		code, _, errs := runCommand(t, `{"records":0}`, args...)
		assert.Zero(t, code, errs)
	}
	_, _, errs = runCommand(t, "", "list", "typo.db")
	assert.Contains(t, errs, `"typo.db" was taken for the database, a SQLite file: no such file`)
	t.Setenv(databaseVariable, "first")
	code, _, errs := runCommand(t, "", "status")
	assert.Zero(t, code, errs)
	_, err := os.Stat("common.db")
	assert.ErrorIs(t, err, os.ErrNotExist)

	code, _, errs = runCommand(t, "", "list", "second")
	assert.Equal(t, exitError, code, "a single word is a job kind")
	assert.Contains(t, errs, "if that file is the database, write ./second")
	_, _, errs = runCommand(t, "", "list", "second", "typo")
	assert.Contains(t, errs, "countersign find ./second typo", "a suggestion names it as a path")
	t.Setenv(databaseVariable, "")
	t.Setenv(commonVariable, "")
	for _, name := range []string{"second", "jobs"} {
		assert.Equal(t, "nothing\n", succeed(t, "list", name), "without a variable, it is the database")
	}
}

package sqlite_test

import (
	"database/sql"
	"os"
	"path/filepath"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func filesHere(t *testing.T) []string {
	t.Helper()
	names, err := filepath.Glob("*")
	require.NoError(t, err)
	return names
}

// moveHere puts a store with the owner "a" into a new working directory.
func moveHere(t *testing.T, name string) {
	t.Helper()
	path := made(t)
	t.Chdir(t.TempDir())
	require.NoError(t, os.Rename(path, name))
}

func requireOwner(t *testing.T, db *sql.DB, name string) {
	t.Helper()
	var owners int
	require.NoError(t, db.QueryRow("SELECT count(*) FROM countersign_owners").Scan(&owners), name)
	require.Equal(t, 1, owners, name)
}

// sql.Open is the oracle.
func TestOpenTakesTheFileOfSQLOpen(t *testing.T) {
	moveHere(t, "my shop.db")
	path, err := filepath.Abs("my shop.db")
	require.NoError(t, err)
	for _, name := range []string{
		"my shop.db?",
		"my shop.db?_txlock=immediate&_pragma=busy_timeout(5000)",
		"./my shop.db?_journal=WAL&_timeout=5000&_fk=true&_loc=auto&_mutex=full&_auto_vacuum=none",
		"my shop.db?parseTime=true",
		path + "?_pragma=journal_mode%3DWAL&_time_format=sqlite",
		"file:my shop.db",
		"file:my%20shop.db?cache=shared&mode=rwc#fragment",
		"file:" + filepath.ToSlash(path) + "?mode=rw",
		"file://" + uriPath(path),
		"file://localhost" + uriPath(path) + "?immutable=0",
	} {
		app, err := sql.Open("sqlite", name)
		require.NoError(t, err)
		requireOwner(t, app, name)
		require.NoError(t, app.Close())
		for _, open := range []func() (*sqlite.Store, error){
			func() (*sqlite.Store, error) { return sqlite.OpenReadOnly(t.Context(), name, nil) },
			func() (*sqlite.Store, error) { return sqlite.Open(t.Context(), name, nil) },
		} {
			s, err := open()
			require.NoError(t, err, name)
			requireOwner(t, s.DB(), name)
			require.NoError(t, s.Close())
		}
		require.Equal(t, []string{"my shop.db"}, filesHere(t), name)
	}
}

func TestOpenAppliesParametersButStaysDurable(t *testing.T) {
	t.Chdir(t.TempDir())
	const name = "shop.db?_busy_timeout=61000&_fk=0&_pragma=cache_size(-1234)&_vacuum=incremental&_sync=OFF&_pragma=main.Synchronous%3D0&_secure_delete=0"
	for opts, timeout := range map[*sqlite.Options]int{nil: 61000, {BusyTimeout: 62e9}: 62000} {
		s, err := sqlite.Open(t.Context(), name, opts)
		require.NoError(t, err)
		for pragma, want := range map[string]int{"busy_timeout": timeout, "foreign_keys": 0, "cache_size": -1234, "auto_vacuum": 2, "synchronous": 2, "secure_delete": 1} {
			var got int
			require.NoError(t, s.DB().QueryRow("PRAGMA "+pragma).Scan(&got))
			assert.Equal(t, want, got, pragma)
		}
		require.NoError(t, s.Close())
	}
	assert.Equal(t, []string{"shop.db"}, filesHere(t))
}

func TestOpenFollowsTheMode(t *testing.T) {
	moveHere(t, "shop.db")
	for _, name := range []string{"file:shop.db?mode=ro", "shop.db?_query_only=true"} {
		s, err := sqlite.Open(t.Context(), name, nil)
		require.NoError(t, err)
		_, err = s.CreateOwner(t.Context(), durable.CreateOwner{Owner: "b", Mode: durable.EventHistory})
		assert.ErrorAs(t, err, new(*store.ReadOnlyError), name)
		require.NoError(t, s.Close())
	}
	_, err := sqlite.Open(t.Context(), "file:missing.db?mode=rw", nil)
	assert.ErrorAs(t, err, new(*store.UnusableError))
	assert.NoFileExists(t, "missing.db")
}

func TestOpenRefusesParametersThatItCannotFollow(t *testing.T) {
	t.Chdir(t.TempDir())
	for name, reason := range map[string]string{
		":memory:?_fk=1":                           "store/memory",
		"file:":                                    "store/memory",
		"shop.db?mode=memory":                      "store/memory",
		"file:/shop.db?vfs=memdb":                  "store/memory",
		"file://shop.db":                           "host",
		"sqlite://shop.db":                         "leave that out",
		"sqlite:shop.db?_key=hunter2":              "leave that out",
		"sqlite3:///shop.db":                       "leave that out",
		"file:50%.db":                              "escape",
		"file:shop%00.db":                          "escape",
		"shop.db?_journal_mode=DELETE":             "WAL",
		"shop.db?_pragma=locking_mode(EXCLUSIVE)":  "locking_mode",
		"file:shop.db?nolock=1":                    "locks",
		"file:shop.db?mode=write":                  "mode",
		"shop.db?_txlock=now":                      "_txlock",
		"shop.db?_txlok=immediate":                 "_txlok",
		"shop.db?_timeout=5s":                      "milliseconds",
		"shop.db?_auth_pass=hunter2":               "_auth_pass",
		"shop.db?_pragma=key('hunter2')":           "encrypt",
		"shop.db?_fk=1;_key=hunter2":               "URL",
		"shop.db?_fk=1%3BPRAGMA%20synchronous%3D0": "name(value)",
		"shop.db?_loc=Nowhere":                     "time zone",
		"shop.db?_time_format=iso":                 "_time_format",
	} {
		_, err := sqlite.Open(t.Context(), name, nil)
		require.ErrorIs(t, err, countersign.ErrMalformed, name)
		assert.ErrorContains(t, err, reason, name)
		assert.NotContains(t, err.Error(), "hunter2")
		require.Empty(t, filesHere(t), name)
	}
}

// Earlier releases made such files.
func TestFileWithParametersInItsNameStillOpens(t *testing.T) {
	tier.SkipOnWindows(t, "a file's name can't have a question mark")
	for _, name := range []string{"shop.db?_txlock=immediate", "shop.db?_journal=DELETE&unknown=1", "sqlite:shop.db"} {
		moveHere(t, name)
		execOn(t, "shop.db", "CREATE TABLE orders (id)")
		s, err := sqlite.Open(t.Context(), name, nil)
		require.NoError(t, err)
		requireOwner(t, s.DB(), name)
		require.NoError(t, s.Close())
	}
}

func TestFolderCanHaveAQuestionMark(t *testing.T) {
	tier.SkipOnWindows(t, "a file's name can't have a question mark")
	t.Chdir(t.TempDir())
	require.NoError(t, os.Mkdir("a?b=c", 0o700))
	s, err := sqlite.Open(t.Context(), "a?b=c/shop", nil)
	require.NoError(t, err)
	require.NoError(t, s.Close())
	assert.FileExists(t, "a?b=c/shop")
}

func TestErrorNamesTheFileThatCannotBeOpened(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range []string{"missing/shop.db", "file:missing/shop.db?_pragma=token(hunter2)", "missing/shop.db?hunter2"} {
		_, err := sqlite.Open(t.Context(), name, nil)
		require.ErrorAs(t, err, new(*store.UnusableError), name)
		assert.ErrorContains(t, err, filepath.Join("missing", "shop.db"))
		assert.NotContains(t, err.Error(), "hunter2")
	}
}

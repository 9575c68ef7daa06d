package databases_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	modernc "modernc.org/sqlite"
)

// cancelInsert ends the context of the running slowInsert. The statement calls it, because a timer
// could fire before the statement has begun.
var cancelInsert context.CancelFunc

func init() {
	modernc.MustRegisterScalarFunction("cancel_insert", 0, func(*modernc.FunctionContext, []driver.Value) (driver.Value, error) {
		cancelInsert()
		return int64(1), nil
	})
}

// slowInsert is a write that its context interrupts, after which SQLite rolls the whole
// transaction back.
func slowInsert(ctx context.Context, tx *sqlite.Tx) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	cancelInsert = cancel
	_, err := tx.SQL.ExecContext(ctx, "WITH RECURSIVE c (x) AS (SELECT cancel_insert() UNION ALL SELECT x + 1 FROM c WHERE x < 1e9) INSERT INTO rows SELECT x FROM c")
	return err
}

func TestSQLiteCommitsNothingAfterAnInterruptedWrite(t *testing.T) {
	t.Parallel()
	db := onSQLite(t)
	insert := func(ctx context.Context, tx *sqlite.Tx, v string) error {
		_, err := tx.SQL.ExecContext(ctx, "INSERT INTO rows VALUES (?)", v)
		return err
	}
	body := func(ctx context.Context, tx *sqlite.Tx) error {
		require.NoError(t, insert(ctx, tx, "first"))
		_ = slowInsert(ctx, tx)
		assert.ErrorIs(t, sqlite.Classify(insert(ctx, tx, "fine")), countersign.ErrRetryable, "the statement is not to blame")
		_, _ = tx.SQL.ExecContext(ctx, "SAVEPOINT s")
		_ = insert(ctx, tx, "second")
		return nil
	}
	require.ErrorIs(t, db.InTx(t.Context(), body), countersign.ErrRetryable)
	_, err := once.Do(t.Context(), db, id(1), func(ctx context.Context, tx *sqlite.Tx) (string, error) { return "done", body(ctx, tx) })
	require.ErrorIs(t, err, countersign.ErrRetryable)
	assert.Zero(t, countSQLite(t, db))
}

// The settings of an application's own handle hold in its handlers.
func TestForeignKeysAreAsTheHandleHasThem(t *testing.T) {
	t.Parallel()
	app, err := sql.Open("sqlite", filepath.Join(t.TempDir(), "app.db"))
	require.NoError(t, err)
	defer func() { require.NoError(t, app.Close()) }()
	require.NoError(t, sqlite.Migrate(t.Context(), app, nil))
	db, err := sqlite.New(t.Context(), app, nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	_, err = app.ExecContext(t.Context(), `CREATE TABLE parent (id INTEGER PRIMARY KEY); CREATE TABLE child (p INTEGER REFERENCES parent ON DELETE CASCADE);
		INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1)`)
	require.NoError(t, err)
	require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *sqlite.Tx) error {
		_, err := tx.SQL.ExecContext(ctx, "DELETE FROM parent")
		return err
	}))
	var children int
	require.NoError(t, app.QueryRowContext(t.Context(), "SELECT count(*) FROM child").Scan(&children))
	assert.Equal(t, 1, children)
}

// A file that was moved or removed under a running process keeps nothing.
func TestSQLiteFileThatIsGoneIsNoticed(t *testing.T) {
	tier.SkipOnWindows(t, "an open file can't be moved or removed")
	t.Parallel()
	path := filepath.Join(t.TempDir(), "shop.db")
	db, err := sqlite.Open(t.Context(), path, nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	handle := func(n int) error {
		_, err := once.Do(t.Context(), db, id(n), func(context.Context, *sqlite.Tx) (string, error) { return "", nil })
		return err
	}
	require.NoError(t, handle(1))
	for _, suffix := range []string{"", "-wal", "-shm"} {
		require.NoError(t, os.Rename(path+suffix, path+suffix+".moved"))
	}
	require.ErrorIs(t, handle(2), countersign.ErrRetryable)
	other, err := sqlite.Open(t.Context(), path, nil) // another process makes a new file
	require.NoError(t, err)
	defer func() { require.NoError(t, other.Close()) }()
	require.ErrorIs(t, handle(3), countersign.ErrRetryable)
}

// If the WAL file was deleted, a commit would be in no file that anybody opens later.
func TestSQLiteNoticesThatItsLogIsGone(t *testing.T) {
	tier.SkipOnWindows(t, "an open file can't be moved or removed")
	t.Parallel()
	path := filepath.Join(t.TempDir(), "shop.db")
	db, err := sqlite.Open(t.Context(), path, nil)
	require.NoError(t, err)
	defer func() { _ = db.Close() }()
	handle := func(n int) error {
		_, err := once.Do(t.Context(), db, id(n), func(context.Context, *sqlite.Tx) (string, error) { return "", nil })
		return err
	}
	require.NoError(t, handle(1))
	require.NoError(t, os.Remove(path+"-wal"))
	require.NoError(t, os.Remove(path+"-shm"))
	require.ErrorIs(t, handle(2), countersign.ErrRetryable)
}

// If a link to the database's folder was changed, other processes open another file.
func TestSQLiteNoticesThatALinkLeadsElsewhere(t *testing.T) {
	tier.SkipOnWindows(t, "creating a symbolic link needs a privilege")
	t.Parallel()
	dir := t.TempDir()
	link := filepath.Join(dir, "current")
	require.NoError(t, errors.Join(os.Mkdir(dir+"/a", 0o700), os.Mkdir(dir+"/b", 0o700), os.Symlink("a", link)))
	db, err := sqlite.Open(t.Context(), link+"/shop.db", nil)
	require.NoError(t, err)
	defer func() { _ = db.Close() }()
	require.NoError(t, errors.Join(os.Remove(link), os.Symlink("b", link)))
	_, err = once.Do(t.Context(), db, id(1), func(context.Context, *sqlite.Tx) (string, error) { return "", nil })
	require.ErrorIs(t, err, countersign.ErrRetryable)
}

// A connection that goes back to the application's pool has no hooks: its own transactions
// can commit and roll back.
func TestSQLiteLeavesNoHooksInThePool(t *testing.T) {
	tier.SkipOnWindows(t, "an open file can't be moved or removed")
	t.Parallel()
	path := filepath.Join(t.TempDir(), "shop.db")
	app, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	defer func() { _ = app.Close() }()
	require.NoError(t, sqlite.Migrate(t.Context(), app, nil))
	db, err := sqlite.New(t.Context(), app, nil)
	require.NoError(t, err)
	defer func() { _ = db.Close() }()
	nothing := func(context.Context, *sqlite.Tx) error { return nil }
	require.NoError(t, os.Rename(path, path+".x"))
	assert.ErrorIs(t, db.InTx(t.Context(), nothing), countersign.ErrRetryable)
	require.NoError(t, os.Rename(path+".x", path))
	reading, err := app.BeginTx(t.Context(), nil) // on the connection that was given back
	require.NoError(t, err)
	var n int
	require.NoError(t, reading.QueryRowContext(t.Context(), "SELECT count(*) FROM sqlite_schema").Scan(&n))
	require.NoError(t, db.InTx(t.Context(), func(context.Context, *sqlite.Tx) error { return reading.Rollback() }))
}

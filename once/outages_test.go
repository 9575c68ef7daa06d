package once_test

import (
	"context"
	"database/sql"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

func onSQL(t *testing.T, connections int) (*postgres.Store, postgres.SQLStore) {
	db := onPostgres(t, connections+1)
	return db, db.OnSQL(openSQL(t, db, connections))
}

func openSQL(t *testing.T, db *postgres.Store, connections int) *sql.DB {
	app := stdlib.OpenDBFromPool(db.Pool())
	app.SetMaxOpenConns(connections)
	t.Cleanup(func() { _ = app.Close() })
	return app
}

// Savepoints of a body must not get the names of others: a commit of one would undo another.
func TestPostgresSavepointsHaveNamesOfTheirOwn(t *testing.T) {
	t.Parallel()
	t.Run("lost", func(t *testing.T) {
		db := onPostgres(t, 1)
		_, err := once.Do(t.Context(), db, id(1), func(ctx context.Context, tx *postgres.Tx) (string, error) {
			a, err := tx.PGX.Begin(ctx)
			require.NoError(t, err)
			_, err = a.Exec(ctx, "INSERT INTO rows VALUES ('a')")
			require.NoError(t, err)
			b, err := tx.PGX.Begin(ctx)
			require.NoError(t, err)
			defer func() { _ = b.Rollback(ctx) }()
			return "", a.Commit(ctx)
		})
		assert.True(t, err != nil || countPostgres(t, db) == 1, "handled, and its row is gone")
	})
	t.Run("kept", func(t *testing.T) {
		db := onPostgres(t, 1)
		require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
			a, err := tx.PGX.Begin(ctx)
			require.NoError(t, err)
			_, err = a.Exec(ctx, "INSERT INTO rows VALUES ('a')")
			require.NoError(t, err)
			_, err = tx.PGX.Begin(ctx)
			require.NoError(t, err)
			return a.Rollback(ctx)
		}))
		assert.Zero(t, countPostgres(t, db)) // pgx's own: 0
	})
}

// After a statement that failed before it was sent, nothing may run on the connection outside
// of the transaction.
func TestPostgresConnectionIsNeverOutsideTheTransaction(t *testing.T) {
	t.Parallel()
	db := onPostgres(t, 1)
	require.Error(t, db.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
		ended, cancel := context.WithCancel(ctx)
		cancel()
		_, _ = tx.PGX.Exec(ended, "SELECT 1")
		_, _ = tx.PGX.Conn().Exec(ctx, "INSERT INTO rows VALUES ('x')")
		return errors.New("roll back")
	}))
	assert.Zero(t, countPostgres(t, db))
}

// A handle that is nil is a mistake of the program, and says nothing about the message.
func TestWrongSetupIsNoDeadLetter(t *testing.T) {
	t.Parallel()
	_, err := once.Do(t.Context(), onPostgres(t, 1).OnSQL(nil), id(1), func(context.Context, *postgres.SQLTx) (string, error) { return "", nil })
	require.Error(t, err)
	assert.False(t, once.IsDeadLetter(err))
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

// A body that ends its transaction by itself gets an error, also if it hides the statement.
func TestPostgresBodyThatRollsBack(t *testing.T) {
	t.Parallel()
	const insert, chain = "INSERT INTO rows VALUES ('x')", "/* give up */ ROLLBACK AND CHAIN"
	t.Run("pgx", func(t *testing.T) {
		db := onPostgres(t, 1)
		_, err := once.Do(t.Context(), db, id(1), func(ctx context.Context, tx *postgres.Tx) (string, error) {
			_, e1 := tx.PGX.Exec(ctx, insert)
			_, e2 := tx.PGX.Exec(ctx, chain)
			return "", errors.Join(e1, e2)
		})
		require.ErrorIs(t, err, store.ErrTxDone)
	})
	t.Run("sql, plain ROLLBACK", func(t *testing.T) {
		_, db := onSQL(t, 1)
		err := db.InTx(t.Context(), func(ctx context.Context, tx *postgres.SQLTx) error {
			_, e1 := tx.SQL.ExecContext(ctx, insert)
			_, e2 := tx.SQL.ExecContext(ctx, "ROLLBACK")
			return errors.Join(e1, e2)
		})
		require.ErrorIs(t, err, store.ErrTxDone)
	})
}

// With OnSQL, deliveries that wait for each other must not use up the pool, and a full pool
// must not block for ever.
func TestOnSQLWaitsAsInTxDoes(t *testing.T) {
	t.Parallel()
	t.Run("without a connection for another delivery", func(t *testing.T) {
		_, db := onSQL(t, 3) // handlers leave one connection to short requests
		begun := make(chan struct{})
		handled := make(chan struct{})
		var wg sync.WaitGroup
		for range 4 {
			wg.Go(func() {
				_, err := once.Do(t.Context(), db, id(1), func(context.Context, *postgres.SQLTx) (string, error) {
					close(begun)
					<-handled // the other message needs the second connection
					return "", nil
				})
				assert.NoError(t, err)
			})
		}
		<-begun
		_, err := once.Do(t.Context(), db, id(2), func(context.Context, *postgres.SQLTx) (string, error) { return "", nil })
		close(handled)
		wg.Wait()
		require.NoError(t, err)
	})
	t.Run("not for ever for a connection", func(t *testing.T) {
		p := onPostgresWithTimeout(t, 2, postgres.DefaultBusyTimeout)
		app := openSQL(t, p, 1)
		db := p.OnSQL(app)
		held, err := app.Conn(t.Context())
		require.NoError(t, err)
		defer func() { _ = held.Close() }()
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		var busy *store.BusyError
		require.ErrorAs(t, db.InTx(ctx, func(context.Context, *postgres.SQLTx) error { return nil }), &busy)
	})
}

// OnSQL repeats and reports errors like InTx.
func TestOnSQLRepeatsAndClassifiesAsInTxDoes(t *testing.T) {
	t.Parallel()
	t.Run("lost connection", func(t *testing.T) {
		_, db := onSQL(t, 1)
		runs := 0
		require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *postgres.SQLTx) error {
			if runs++; runs > 1 {
				return nil
			}
			_, err := tx.SQL.ExecContext(ctx, "SELECT pg_terminate_backend(pg_backend_pid())")
			return err
		}))
	})
	t.Run("changed table", func(t *testing.T) {
		p, db := onSQL(t, 1)
		for n := range 2 {
			require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *postgres.SQLTx) error {
				rows, err := tx.SQL.QueryContext(ctx, "SELECT * FROM rows WHERE v = $1", "x")
				if err != nil {
					return err
				}
				return errors.Join(rows.Close(), rows.Err())
			}), n)
			_, err := p.Pool().Exec(t.Context(), "ALTER TABLE rows ADD w int")
			if n == 0 {
				require.NoError(t, err)
			}
		}
	})
	t.Run("deferred constraint", func(t *testing.T) {
		p, db := onSQL(t, 1)
		_, err := p.Pool().Exec(t.Context(), "CREATE TABLE child (p text REFERENCES rows DEFERRABLE INITIALLY DEFERRED)")
		require.NoError(t, err)
		var statement *store.StatementError
		require.ErrorAs(t, db.InTx(t.Context(), func(ctx context.Context, tx *postgres.SQLTx) error {
			_, err := tx.SQL.ExecContext(ctx, "INSERT INTO child VALUES ('none')")
			return err
		}), &statement)
	})
}

// If other transactions win several times, the message is handled in the end.
func TestMongoRepeatsWhileOthersAreFaster(t *testing.T) {
	t.Parallel()
	db := onMongo(t)
	rows := db.Database().Collection("rows")
	_, err := rows.InsertOne(t.Context(), bson.M{"_id": "stock", "n": 0})
	require.NoError(t, err)
	more := bson.M{"$inc": bson.M{"n": 1}}
	runs := 0
	_, err = once.Do(t.Context(), db, id(1), func(ctx context.Context, tx *mongo.Tx) (string, error) {
		if runs++; runs <= 3 { // another transaction is faster
			_, err := rows.UpdateOne(t.Context(), bson.M{"_id": "stock"}, more)
			require.NoError(t, err)
		}
		_, err := rows.UpdateOne(ctx, bson.M{"_id": "stock"}, more)
		if err != nil {
			_, _ = tx.LockMessage(ctx, once.Key{Handler: "other", ID: "1"}) // or any read through tx, for a log
		}
		return "", err
	})
	require.NoError(t, err)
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

// A timeout that the handler sets for itself is no lost connection. So the handler does not
// run again.
func TestPostgresRunsABodyOnceThatDecidesAfterATimeout(t *testing.T) {
	t.Parallel()
	runs := 0
	_, err := once.Do(t.Context(), onPostgres(t, 1), id(1), func(ctx context.Context, tx *postgres.Tx) (string, error) {
		runs++
		short, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
		defer cancel()
		_, _ = tx.PGX.Exec(short, "SELECT pg_sleep(10)")
		return "", once.Refuse(errors.New("too slow"))
	})
	require.ErrorIs(t, err, countersign.ErrRefused)
	assert.Equal(t, 1, runs)
}

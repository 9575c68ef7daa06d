package once_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	modernc "modernc.org/sqlite"
)

// What handlers do by mistake must not leave a part of their rows, nor rows without an
// answer. Each store has a table (or collection) "rows" with a unique key.

// patience only ends a test that hangs.
const patience = 5 * time.Minute

func onSQLite(t *testing.T) *sqlite.Store {
	t.Helper()
	db, err := sqlite.Open(t.Context(), filepath.Join(t.TempDir(), "shop.db"), &sqlite.Options{BusyTimeout: patience})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	_, err = db.DB().ExecContext(t.Context(), "CREATE TABLE rows (v TEXT PRIMARY KEY)")
	require.NoError(t, err)
	return db
}

func onPostgres(t *testing.T, connections int) *postgres.Store {
	t.Helper()
	return onPostgresWithTimeout(t, connections, patience)
}

func onPostgresWithTimeout(t *testing.T, connections int, busyTimeout time.Duration) *postgres.Store {
	t.Helper()
	dsn, err := url.Parse(serverenv.Postgres.Address(t))
	require.NoError(t, err)
	schema := fmt.Sprintf("once_%x", rand.Uint64())
	q := dsn.Query()
	q.Set("pool_max_conns", fmt.Sprint(connections))
	q.Set("search_path", schema)
	dsn.RawQuery = q.Encode()
	db, err := postgres.Open(t.Context(), dsn.String(), &postgres.Options{Schema: schema, BusyTimeout: busyTimeout})
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := db.Pool().Exec(context.Background(), "DROP SCHEMA "+schema+" CASCADE")
		assert.NoError(t, errors.Join(err, db.Close()))
	})
	_, err = db.Pool().Exec(t.Context(), "CREATE TABLE rows (v text PRIMARY KEY)")
	require.NoError(t, err)
	return db
}

func onMongo(t *testing.T) *mongo.Store {
	t.Helper()
	db, err := mongo.Open(t.Context(), serverenv.Mongo.Address(t), &mongo.Options{Database: fmt.Sprintf("once_%x", rand.Uint64()), BusyTimeout: patience})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, errors.Join(db.Database().Drop(context.Background()), db.Close())) })
	require.NoError(t, db.Database().CreateCollection(t.Context(), "rows"))
	return db
}

func countSQLite(t *testing.T, db *sqlite.Store) (n int) {
	t.Helper()
	require.NoError(t, db.DB().QueryRowContext(t.Context(), "SELECT count(*) FROM rows").Scan(&n))
	return n
}

func countPostgres(t *testing.T, db *postgres.Store) (n int) {
	t.Helper()
	require.NoError(t, db.Pool().QueryRow(t.Context(), "SELECT count(*) FROM rows").Scan(&n))
	return n
}

func id(n int) once.Message { return once.Message{Handler: "handler", ID: fmt.Sprint(n)} }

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

func TestSQLiteCommitsNoPartOfABody(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	insert := func(ctx context.Context, tx *sqlite.Tx, v string) error {
		_, err := tx.SQL.ExecContext(ctx, "INSERT INTO rows VALUES (?)", v)
		return err
	}
	for name, mistake := range map[string]func(ctx context.Context, tx *sqlite.Tx){
		"ignores an interrupted write": func(ctx context.Context, tx *sqlite.Tx) { _ = slowInsert(ctx, tx) },
		"commits":                      func(_ context.Context, tx *sqlite.Tx) { _ = tx.SQL.Commit() },
		"runs COMMIT":                  func(ctx context.Context, tx *sqlite.Tx) { _, _ = tx.SQL.ExecContext(ctx, "COMMIT") },
		"rolls back and begins": func(ctx context.Context, tx *sqlite.Tx) {
			_, _ = tx.SQL.ExecContext(ctx, "ROLLBACK")
			_, _ = tx.SQL.ExecContext(ctx, "BEGIN")
		},
		"inserts or rolls back": func(ctx context.Context, tx *sqlite.Tx) {
			_, _ = tx.SQL.ExecContext(ctx, "INSERT OR ROLLBACK INTO rows VALUES ('first')")
		},
	} {
		t.Run(name, func(t *testing.T) {
			db := onSQLite(t)
			body := func(ctx context.Context, tx *sqlite.Tx) error {
				require.NoError(t, insert(ctx, tx, "first"))
				mistake(ctx, tx)
				_, _ = tx.SQL.ExecContext(ctx, "SAVEPOINT s")
				_ = insert(ctx, tx, "second")
				return nil
			}
			require.ErrorIs(t, db.InTx(t.Context(), body), countersign.ErrRetryable)
			_, err := once.Do(t.Context(), db, id(1), func(ctx context.Context, tx *sqlite.Tx) (string, error) { return "done", body(ctx, tx) })
			require.ErrorIs(t, err, countersign.ErrRetryable)
			assert.Zero(t, countSQLite(t, db))
		})
	}
	t.Run("the error after it is none of the statement", func(t *testing.T) {
		_, err := once.Do(t.Context(), onSQLite(t), id(1), func(ctx context.Context, tx *sqlite.Tx) (string, error) {
			_ = slowInsert(ctx, tx)
			err := sqlite.Classify(insert(ctx, tx, "fine"))
			assert.ErrorIs(t, err, countersign.ErrRetryable)
			return "", err
		})
		require.Error(t, err)
	})
}

func TestPostgresCommitsNoPartOfABody(t *testing.T) {
	t.Parallel()
	db := onPostgres(t, 1)
	mine := errors.New("roll back")
	var kept pgx.Tx
	for name, insert := range map[string]func(ctx context.Context, tx *postgres.Tx) error{
		"through the connection": func(ctx context.Context, tx *postgres.Tx) error {
			_, err := tx.PGX.Conn().Exec(ctx, "INSERT INTO rows VALUES ('x')")
			return err
		},
		"and keeps a savepoint": func(ctx context.Context, tx *postgres.Tx) (err error) {
			if kept, err = tx.PGX.Begin(ctx); err != nil {
				return err
			}
			_, err = kept.Exec(ctx, "INSERT INTO rows VALUES ('x')")
			return err
		},
		"and tries to commit": func(ctx context.Context, tx *postgres.Tx) error {
			_, err := tx.PGX.Exec(ctx, "INSERT INTO rows VALUES ('x')")
			for _, end := range []string{"commit", " END;", "Rollback", "rollback work", "ABORT"} {
				_, refused := tx.PGX.Exec(ctx, end)
				assert.ErrorIs(t, refused, store.ErrTxDone, end)
			}
			assert.ErrorIs(t, tx.PGX.Commit(ctx), store.ErrTxDone)
			return err
		},
		"with a savepoint in SQL": func(ctx context.Context, tx *postgres.Tx) error {
			for _, text := range []string{"SAVEPOINT a", "INSERT INTO rows VALUES ('y')", "ROLLBACK TO a", "INSERT INTO rows VALUES ('x')"} {
				if _, err := tx.PGX.Exec(ctx, text); err != nil {
					return err
				}
			}
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			err := db.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error { return errors.Join(insert(ctx, tx), mine) })
			require.ErrorIs(t, err, mine)
			require.NotErrorIs(t, err, countersign.ErrRefused)
			assert.Zero(t, countPostgres(t, db))
		})
	}
	_, err := kept.Exec(t.Context(), "INSERT INTO rows VALUES ('late')")
	require.ErrorIs(t, err, pgx.ErrTxClosed)
	assert.Zero(t, countPostgres(t, db))
}

// What fails by itself is not repeated.
func TestPostgresRunsABodyThatFailsByItselfOnce(t *testing.T) {
	t.Parallel()
	db := onPostgres(t, 2)
	for name, body := range map[string]func(ctx context.Context, tx *postgres.Tx) error{
		"a timeout of its own": func(ctx context.Context, tx *postgres.Tx) error {
			short, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
			defer cancel()
			_, err := tx.PGX.Exec(short, "SELECT pg_sleep(10)")
			return err
		},
		"open rows": func(ctx context.Context, tx *postgres.Tx) error {
			_, err := tx.PGX.Query(ctx, "SELECT 1")
			return err
		},
		"an ignored error": func(ctx context.Context, tx *postgres.Tx) error {
			_, _ = tx.PGX.Exec(ctx, "SELECT 1/0")
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			runs := 0
			err := db.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error { runs++; return body(ctx, tx) })
			require.Error(t, err)
			assert.Equal(t, 1, runs, err)
		})
	}
}

// Deliveries that wait for another one of their message hold no connections.
func TestPostgresWaitingDeliveriesLeaveThePoolAlone(t *testing.T) {
	t.Parallel()
	db := onPostgres(t, 2)
	var wg sync.WaitGroup
	handled := make(chan struct{})
	for range 4 {
		wg.Go(func() {
			_, err := once.Do(t.Context(), db, id(1), func(context.Context, *postgres.Tx) (string, error) {
				<-handled // the other message needs the second connection
				return "", nil
			})
			assert.NoError(t, err)
		})
	}
	_, err := once.Do(t.Context(), db, id(2), func(context.Context, *postgres.Tx) (string, error) { return "", nil })
	require.NoError(t, err)
	close(handled)
	wg.Wait()
}

func TestClassify(t *testing.T) {
	t.Parallel()
	p, s := onPostgres(t, 1), onSQLite(t)
	onP := func(text string, args ...any) error {
		_, err := p.Pool().Exec(t.Context(), text, args...)
		return postgres.Classify(err)
	}
	onS := func(text string) error {
		_, err := s.DB().ExecContext(t.Context(), text)
		return sqlite.Classify(err)
	}
	var incompressible strings.Builder
	random := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		fmt.Fprintf(&incompressible, "%016x", random.Uint64())
	}
	_, err := p.Pool().Exec(t.Context(), "INSERT INTO rows VALUES ('x')")
	require.NoError(t, err)
	for name, want := range map[string]struct{ err, kind error }{
		"a unique key on Postgres":     {onP("INSERT INTO rows VALUES ('x')"), countersign.ErrRefused},
		"a wrong statement":            {onP("SELEC"), countersign.ErrRefused},
		"a missing column":             {onP("SELECT w FROM rows"), countersign.ErrRefused},
		"a value too long for a key":   {onP("INSERT INTO rows VALUES ($1)", incompressible.String()), countersign.ErrRefused},
		"a missing table":              {onP("SELECT * FROM nowhere"), countersign.ErrRetryable},
		"a busy row":                   {onP("DO $$ BEGIN RAISE EXCEPTION 'x' USING ERRCODE = '55P03'; END $$"), countersign.ErrRetryable},
		"no permission":                {onP("DO $$ BEGIN RAISE EXCEPTION 'x' USING ERRCODE = '42501'; END $$"), countersign.ErrRetryable},
		"read only":                    {onP("DO $$ BEGIN RAISE EXCEPTION 'x' USING ERRCODE = '25006'; END $$"), countersign.ErrRetryable},
		"a commit of a failed one":     {postgres.Classify(pgx.ErrTxCommitRollback), countersign.ErrRetryable},
		"a unique key on SQLite":       {onS("INSERT INTO rows VALUES ('y'), ('y')"), countersign.ErrRefused},
		"a wrong statement of SQLite":  {onS("SELEC"), countersign.ErrRefused},
		"a missing table of SQLite":    {onS("SELECT * FROM nowhere"), countersign.ErrRetryable},
		"nothing":                      {errors.Join(postgres.Classify(nil), sqlite.Classify(nil), mongo.Classify(nil)), nil},
		"what is not the database's":   {errors.Join(postgres.Classify(errNotTheirs), sqlite.Classify(errNotTheirs), mongo.Classify(errNotTheirs)), nil},
		"a context that ended by name": {postgres.Classify(context.Canceled), nil},
	} {
		assert.Equal(t, want.kind, countersign.KindOf(want.err), "%s: %v", name, want.err)
	}
}

var errNotTheirs = errors.New("mine")

// After a table has changed, a prepared statement fails once. That is repeated.
func TestPostgresRepeatsAfterATableHasChanged(t *testing.T) {
	t.Parallel()
	db := onPostgres(t, 1)
	for n := range 3 {
		_, err := once.Do(t.Context(), db, id(n), func(ctx context.Context, tx *postgres.Tx) (string, error) {
			rows, err := tx.PGX.Query(ctx, "SELECT * FROM rows WHERE v = $1", "x")
			if err != nil {
				return "", err
			}
			rows.Close()
			return "done", rows.Err()
		})
		require.NoError(t, err)
		_, err = db.Pool().Exec(t.Context(), fmt.Sprintf("ALTER TABLE rows ADD w%d int", n))
		require.NoError(t, err)
	}
}

func TestMongoConflictIsRepeated(t *testing.T) {
	t.Parallel()
	db := onMongo(t)
	rows := db.Database().Collection("rows")
	_, err := rows.InsertOne(t.Context(), bson.M{"_id": "stock", "n": 0})
	require.NoError(t, err)
	more := bson.M{"$inc": bson.M{"n": 1}}
	for name, classify := range map[string]func(error) error{"as it is": func(err error) error { return err }, "classified": mongo.Classify} {
		t.Run(name, func(t *testing.T) {
			runs := 0
			_, err := once.Do(t.Context(), db, once.Message{Handler: "handler", ID: name}, func(ctx context.Context, _ *mongo.Tx) (string, error) {
				if runs++; runs == 1 { // another transaction is faster
					if _, err := rows.UpdateOne(t.Context(), bson.M{"_id": "stock"}, more); err != nil {
						return "", err
					}
				}
				_, err := rows.UpdateOne(ctx, bson.M{"_id": "stock"}, more)
				return "done", classify(err)
			})
			require.NoError(t, err)
			assert.Equal(t, 2, runs)
		})
	}
	t.Run("an ignored error is not", func(t *testing.T) {
		runs := 0
		_, err := once.Do(t.Context(), db, id(1), func(ctx context.Context, _ *mongo.Tx) (string, error) {
			runs++
			for range 2 {
				_, _ = rows.InsertOne(ctx, bson.M{"_id": "twice"})
			}
			return "", nil
		})
		require.ErrorIs(t, err, countersign.ErrRetryable)
		assert.LessOrEqual(t, runs, 3)
	})
}

// A deferred constraint of the application's says that its rows are wrong, not that the
// database is.
func TestDeferredConstraint(t *testing.T) {
	t.Parallel()
	const schema = "CREATE TABLE parent (id INTEGER PRIMARY KEY); CREATE TABLE child (p INTEGER REFERENCES parent DEFERRABLE INITIALLY DEFERRED)"
	const orphan = "INSERT INTO child VALUES (7)"
	s, p := onSQLite(t), onPostgres(t, 1)
	_, err := s.DB().ExecContext(t.Context(), schema)
	require.NoError(t, err)
	_, err = p.Pool().Exec(t.Context(), schema)
	require.NoError(t, err)
	for _, err := range []error{
		s.InTx(t.Context(), func(ctx context.Context, tx *sqlite.Tx) error { _, err := tx.SQL.ExecContext(ctx, orphan); return err }),
		p.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error { _, err := tx.PGX.Exec(ctx, orphan); return err }),
	} {
		var statement *store.StatementError
		require.ErrorAs(t, err, &statement)
	}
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

// Every backend refuses a second answer, and keeps one that is recorded without a look-up.
func TestAnswersAreRecordedOnce(t *testing.T) {
	t.Parallel()
	t.Run("memory", func(t *testing.T) { recordTwice(t, memory.New()) })
	t.Run("sqlite", func(t *testing.T) { recordTwice(t, onSQLite(t)) })
	t.Run("postgres", func(t *testing.T) { recordTwice(t, onPostgres(t, 1)) })
	t.Run("mongo", func(t *testing.T) { recordTwice(t, onMongo(t)) })
}

func recordTwice[T once.Tx](t *testing.T, db once.Database[T]) {
	r := once.Record{Key: once.Key{Handler: "handler", ID: "1"}, Answer: []byte("1")}
	record := func(ctx context.Context, tx T) error { return tx.RecordAnswer(ctx, r) }
	require.NoError(t, db.InTx(t.Context(), record))
	r.Answer = []byte("2")
	require.Error(t, db.InTx(t.Context(), record))
	require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx T) error {
		found, err := tx.LockMessage(ctx, r.Key)
		if assert.NotNil(t, found) {
			assert.Equal(t, "1", string(found.Answer))
		}
		return err
	}))
}

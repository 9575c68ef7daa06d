package sqlitesuite

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// RunTransactions tests the transactions that an application shares with the store.
func RunTransactions(t *testing.T, d Driver) {
	run := func(name string, test func(*testing.T, *sqlitedb.Store)) {
		t.Run(name, func(t *testing.T) {
			db := d.migrated(t)
			_, err := db.ExecContext(t.Context(), "CREATE TABLE orders (id TEXT PRIMARY KEY, parent TEXT REFERENCES orders DEFERRABLE INITIALLY DEFERRED)")
			require.NoError(t, err)
			test(t, newStore(t, db, patience))
		})
	}
	run("handler ends its transaction", endInHandler)
	run("caller ends its transaction", endInCaller)
	run("goroutine outlives its body", writeAfterBody)
	run("Committed inside InTx", settleInBody)
	run("errors have kinds", classifyErrors)
	run("wait for the write lock", waitForLock)
	run("commits beside the application", writeBesideApplication)
	run("commits are synced", checkSettings)
}

const insertOrphan = "INSERT INTO orders VALUES ('orphan', 'nobody')"

// An ending ends a transaction that has inserted the order 'first'. It ignores errors, as a careless handler does.
type ending func(ctx context.Context, tx *sql.Tx)

func statements(all ...string) ending {
	return func(ctx context.Context, tx *sql.Tx) {
		for _, statement := range all {
			_, _ = tx.ExecContext(ctx, statement)
		}
	}
}

func endings() map[string]ending {
	return map[string]ending{
		"Rollback":           func(_ context.Context, tx *sql.Tx) { _ = tx.Rollback() },
		"Commit":             func(_ context.Context, tx *sql.Tx) { _ = tx.Commit() },
		"ROLLBACK as text":   statements("ROLLBACK"),
		"COMMIT as text":     statements("COMMIT"),
		"END in a script":    statements("DELETE FROM orders WHERE 0; /* done */ END"),
		"automatic rollback": statements("INSERT OR ROLLBACK INTO orders (id) VALUES ('first')"),
	}
}

func insert(ctx context.Context, tx *sql.Tx, id string) error {
	_, err := tx.ExecContext(ctx, "INSERT INTO orders (id) VALUES (?)", id)
	return err
}

// takeOrders deletes the orders on another connection than the store's, and returns how many there were.
func takeOrders(t *testing.T, s *sqlitedb.Store) int {
	t.Helper()
	result, err := s.DB().ExecContext(t.Context(), "DELETE FROM orders")
	require.NoError(t, err)
	n, err := result.RowsAffected()
	require.NoError(t, err)
	return int(n)
}

func place(ctx context.Context, s *sqlitedb.Store, id string) (string, error) {
	return once.Do(ctx, s, once.Message{Handler: "place", ID: id}, func(ctx context.Context, tx *sqlitedb.Tx) (string, error) {
		return "placed", insert(ctx, tx.SQL, id)
	})
}

func commitOf(owner string) durable.Commit {
	return durable.Commit{Owner: owner, Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1})}
}

func endInHandler(t *testing.T, s *sqlitedb.Store) {
	all := endings()
	all["COMMIT and BEGIN"] = statements("COMMIT", "BEGIN")
	all["ROLLBACK and a savepoint"] = statements("ROLLBACK", "SAVEPOINT s", "INSERT INTO orders (id) VALUES ('saved')", "RELEASE s")
	all["Commit that fails"] = func(ctx context.Context, tx *sql.Tx) {
		statements(insertOrphan)(ctx, tx)
		_ = tx.Commit()
	}
	for name, end := range all {
		body := func(ctx context.Context, tx *sqlitedb.Tx) error {
			require.NoError(t, insert(ctx, tx.SQL, "first"), name)
			end(ctx, tx.SQL)
			_ = insert(ctx, tx.SQL, "second")
			return nil
		}
		assert.ErrorIs(t, s.InTx(t.Context(), body), countersign.ErrRetryable, name)
		_, err := once.Do(t.Context(), s, once.Message{Handler: "place", ID: name}, func(ctx context.Context, tx *sqlitedb.Tx) (string, error) {
			return "ended", body(ctx, tx)
		})
		assert.ErrorIs(t, err, countersign.ErrRetryable, name)
		assert.ErrorIs(t, err, runner.ErrAborted, name)
		assert.Zero(t, takeOrders(t, s), name)

		answer, err := place(t.Context(), s, name)
		require.NoError(t, err, name)
		assert.Equal(t, "placed", answer, name)
		assert.Equal(t, 1, takeOrders(t, s), name)
	}
}

func endInCaller(t *testing.T, s *sqlitedb.Store) {
	for name, end := range endings() {
		tx, err := s.DB().BeginTx(t.Context(), nil)
		require.NoError(t, err, name)
		joined := s.Tx(tx)
		require.NoError(t, insert(t.Context(), tx, "first"), name)
		_, err = joined.CommitOwner(t.Context(), commitOf(name))
		require.NoError(t, err, name)
		end(t.Context(), tx)
		_, err = joined.CommitOwner(t.Context(), commitOf("late"))
		assert.ErrorIs(t, err, countersign.ErrRetryable, name)
		assert.ErrorIs(t, err, runner.ErrAborted, name)
		assert.Error(t, tx.Commit(), name)

		_, err = s.LoadOwner(t.Context(), durable.LoadOwner{Owner: "late"})
		assert.ErrorAs(t, err, new(*durable.UnknownOwnerError), name)
		_, err = s.LoadOwner(t.Context(), durable.LoadOwner{Owner: name})
		assert.Equal(t, takeOrders(t, s) == 1, err == nil, "%s: the order and the owner go together", name)
	}
}

// writeAfterBody keeps writing in a transaction that SQLite has ended, while InTx cleans up.
func writeAfterBody(t *testing.T, s *sqlitedb.Store) {
	for range 20 {
		var started, ended sync.WaitGroup
		err := s.InTx(t.Context(), func(ctx context.Context, tx *sqlitedb.Tx) error {
			statements("ROLLBACK")(ctx, tx.SQL)
			for range 4 {
				started.Add(1)
				ended.Go(func() {
					err := insert(ctx, tx.SQL, "late")
					started.Done()
					for !errors.Is(err, sql.ErrTxDone) {
						err = insert(ctx, tx.SQL, "late")
					}
				})
			}
			started.Wait()
			return nil
		})
		ended.Wait()
		require.ErrorIs(t, err, countersign.ErrRetryable)
		require.Zero(t, takeOrders(t, s))
	}
}

func settleInBody(t *testing.T, s *sqlitedb.Store) {
	var result durable.Committed
	err := s.InTx(t.Context(), func(ctx context.Context, tx *sqlitedb.Tx) (err error) {
		result, err = tx.CommitOwner(ctx, commitOf("a"))
		require.NoError(t, err)
		tx.Committed()
		return assert.AnError
	})
	require.ErrorIs(t, err, assert.AnError)
	assert.False(t, result.AckSafe())
}

func classifyErrors(t *testing.T, s *sqlitedb.Store) {
	err := s.InTx(t.Context(), func(ctx context.Context, tx *sqlitedb.Tx) error {
		require.NoError(t, insert(ctx, tx.SQL, "first"))
		duplicate := fmt.Errorf("place: %w", insert(ctx, tx.SQL, "first"))
		assert.ErrorAs(t, sqlitedb.Classify(duplicate), new(*store.StatementError))
		return sqlitedb.Classify(tx.SQL.Commit())
	})
	assert.ErrorIs(t, err, countersign.ErrRetryable)

	err = s.InTx(t.Context(), func(ctx context.Context, tx *sqlitedb.Tx) error {
		_, err := tx.SQL.ExecContext(ctx, insertOrphan)
		return err
	})
	assert.ErrorAs(t, err, new(*store.StatementError))
	_, err = place(t.Context(), s, "next")
	require.NoError(t, err, "the commit that failed has left no transaction open")
	assert.Equal(t, 1, takeOrders(t, s))
}

func waitForLock(t *testing.T, s *sqlitedb.Store) {
	impatient := newStore(t, s.DB(), 20*time.Millisecond)
	patient := newStore(t, s.DB(), time.Hour)
	for name, write := range map[string]func(context.Context, *sqlitedb.Store) error{
		"request": func(ctx context.Context, s *sqlitedb.Store) error { return s.DropProjection(ctx, "p") },
		"InTx": func(ctx context.Context, s *sqlitedb.Store) error {
			return s.InTx(ctx, func(context.Context, *sqlitedb.Tx) error { return nil })
		},
	} {
		for range 2 { // a connection's first transaction begins differently
			tx, err := s.DB().BeginTx(t.Context(), nil)
			require.NoError(t, err)
			require.NoError(t, insert(t.Context(), tx, "first"))
			assert.ErrorAs(t, write(t.Context(), impatient), new(*store.BusyError), name)
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
			assert.ErrorIs(t, write(ctx, patient), context.DeadlineExceeded, name)
			cancel()
			require.NoError(t, tx.Rollback())
			require.NoError(t, write(t.Context(), patient), name)
		}
	}
}

func writeBesideApplication(t *testing.T, s *sqlitedb.Store) {
	const each = 50
	var application sync.WaitGroup
	application.Go(func() {
		for i := range each {
			_, err := s.DB().ExecContext(t.Context(), "INSERT INTO orders (id) VALUES (?)", fmt.Sprint("own ", i))
			assert.NoError(t, err)
		}
	})
	for i := range 2 * each {
		_, err := place(t.Context(), s, fmt.Sprint(i%each))
		assert.NoError(t, err)
	}
	application.Wait()
	assert.Equal(t, 2*each, takeOrders(t, s))
}

func checkSettings(t *testing.T, s *sqlitedb.Store) {
	require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *sqlitedb.Tx) error {
		for name, want := range map[string]int64{"synchronous": 2, "fullfsync": 1, "checkpoint_fullfsync": 1, "busy_timeout": patience.Milliseconds()} {
			var got int64
			require.NoError(t, tx.SQL.QueryRowContext(ctx, "PRAGMA "+name).Scan(&got))
			assert.Equal(t, want, got, name)
		}
		return nil
	}))
}

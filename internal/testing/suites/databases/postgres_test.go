package databases_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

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

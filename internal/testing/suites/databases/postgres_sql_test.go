package databases_test

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A handle that is nil is a mistake of the program, and says nothing about the message.
func TestWrongSetupIsNoDeadLetter(t *testing.T) {
	t.Parallel()
	_, err := once.Do(t.Context(), onPostgres(t, 1).OnSQL(nil), id(1), func(context.Context, *postgres.SQLTx) (string, error) { return "", nil })
	require.Error(t, err)
	assert.False(t, once.IsDeadLetter(err))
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

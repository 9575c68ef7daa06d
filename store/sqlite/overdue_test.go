package sqlite_test

import (
	"context"
	"database/sql"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/internal/overdue"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Each body hangs with a write in its transaction, and wakes up while another transaction has the store's connection.
func TestAbortedBodyDoesNotDisturbTheNextTransaction(t *testing.T) {
	const insert = "INSERT INTO notes VALUES ('late')"
	inSavepoint := func(ctx context.Context, tx *sqlite.Tx, id string, handle func() error) error {
		_, err := once.In(ctx, tx, once.Message{Handler: "note", ID: id}, func(context.Context) (int, error) { return 0, handle() })
		return err
	}
	for name, body := range map[string]func(ctx context.Context, t *testing.T, tx *sqlite.Tx, hang func()){
		"statements": func(ctx context.Context, t *testing.T, tx *sqlite.Tx, hang func()) {
			prepared, err := tx.SQL.Prepare(insert)
			assert.NoError(t, err)
			hang()
			_, err = tx.SQL.Exec(insert)
			assert.ErrorIs(t, err, sql.ErrTxDone)
			_, err = prepared.Exec()
			assert.Error(t, err)
			assert.ErrorIs(t, tx.Record(ctx, "mail", "1", 1), store.ErrTxDone)
			assert.ErrorIs(t, tx.SQL.Commit(), sql.ErrTxDone)
		},
		"open rows": func(_ context.Context, t *testing.T, tx *sqlite.Tx, hang func()) {
			rows, err := tx.SQL.Query("SELECT 1 FROM notes UNION ALL SELECT 2")
			assert.NoError(t, err)
			assert.True(t, rows.Next())
			hang()
			assert.False(t, rows.Next())
			assert.Error(t, rows.Err())
		},
		"release of a savepoint": func(ctx context.Context, t *testing.T, tx *sqlite.Tx, hang func()) {
			assert.Error(t, inSavepoint(ctx, tx, "1", func() error { hang(); return nil }))
		},
		"rollback to a savepoint": func(ctx context.Context, t *testing.T, tx *sqlite.Tx, hang func()) {
			assert.Error(t, inSavepoint(ctx, tx, "1", func() error { hang(); return errors.New("late") }))
		},
		"panic": func(_ context.Context, _ *testing.T, _ *sqlite.Tx, hang func()) {
			hang()
			panic("late")
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db, err := sqlite.Open(t.Context(), migratedFile(t), nil)
				require.NoError(t, err)
				defer func() { require.NoError(t, db.Close()) }()
				_, err = db.DB().Exec("CREATE TABLE notes (text)")
				require.NoError(t, err)

				wake, ended := make(chan struct{}), make(chan error)
				go func() {
					var err error
					runner.Call(t.Context(), time.Minute, &err, func(ctx context.Context) error {
						return db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
							_, err := tx.SQL.Exec("INSERT INTO notes VALUES ('early')")
							body(context.WithoutCancel(ctx), t, tx, func() { <-wake })
							return err
						})
					})
					ended <- err
				}()
				time.Sleep(time.Minute + runner.Overtime - time.Second)

				began := time.Now()
				require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *sqlite.Tx) error {
					assert.GreaterOrEqual(t, time.Since(began), time.Second)
					return inSavepoint(ctx, tx, "2", func() error {
						_, err := tx.SQL.Exec("INSERT INTO notes VALUES ('next')")
						close(wake)
						if late := <-ended; name != "panic" {
							assert.ErrorIs(t, late, overdue.ErrAborted)
						}
						return err
					})
				}))
				var notes string
				require.NoError(t, db.DB().QueryRow("SELECT group_concat(text) FROM notes").Scan(&notes))
				assert.Equal(t, "next", notes)
			})
		})
	}
}

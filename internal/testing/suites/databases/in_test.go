package databases_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	mongodriver "go.mongodb.org/mongo-driver/v2/mongo"
)

var errSoldOut = errors.New("sold out")

// handleIn handles message n with a handler that writes v, calls end, and answers v. A panic becomes an error.
func (tx callersTx) handleIn(ctx context.Context, n int, v string, end func(context.Context) error) (result once.Result[string], err error) {
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("panic: %v", value)
		}
	}()
	return once.In(ctx, tx.joinedTx, id(n), func(ctx context.Context) (string, error) {
		if err := tx.write(ctx, v); err != nil || end == nil {
			return v, err
		}
		return v, end(ctx)
	})
}

// deliver handles a message in a transaction of its own, and commits whatever In returns.
func (c caller) deliver(n int, v string, end func(context.Context) error) (result once.Result[string], handleErr, commitErr error) {
	commitErr = c.transact(func(ctx context.Context, tx callersTx) error {
		result, handleErr = tx.handleIn(ctx, n, v, end)
		return nil
	})
	return result, handleErr, commitErr
}

func refuse(context.Context) error { return once.Refuse(errSoldOut) }

var failures = map[string]func(context.Context) error{
	"error":   func(context.Context) error { return errSoldOut },
	"panic":   func(context.Context) error { panic(errSoldOut) },
	"refusal": refuse,
}

func TestInIsSafeOnlyAfterTheCommit(t *testing.T) {
	onEachCaller(t, func(t *testing.T, c caller) {
		for _, step := range []struct {
			v, answer string
			ends      error
		}{{"lost", "lost", errSoldOut}, {"first", "first", nil}, {"second", "first", nil}} {
			var result once.Result[string]
			err := c.transact(func(ctx context.Context, tx callersTx) (err error) {
				result, err = tx.handleIn(ctx, 1, step.v, nil)
				require.NoError(t, err)
				assert.False(t, result.AckSafe())
				return step.ends
			})
			require.ErrorIs(t, err, step.ends)
			assert.Equal(t, step.answer, result.Answer)
			assert.Equal(t, step.v == "second", result.Duplicate)
			assert.Equal(t, step.ends == nil, result.AckSafe())
		}
		require.NoError(t, c.transact(func(ctx context.Context, tx callersTx) error {
			other := id(1)
			other.Body = []byte("other")
			_, err := once.In(ctx, tx.joinedTx, other, func(context.Context) (int, error) { return 0, nil })
			assert.True(t, once.IsDeadLetter(err))
			return nil
		}))
		c.requireWrites(t, "first")
	}, callersWithSavepoints, callersOnMongo)
}

func TestInUndoesOnlyItsHandler(t *testing.T) {
	onEachCaller(t, func(t *testing.T, c caller) {
		results := map[string]once.Result[string]{}
		errs := map[string]error{}
		require.NoError(t, c.transact(func(ctx context.Context, tx callersTx) error {
			for n, name := range []string{"error", "kept", "panic", "refusal", "also kept"} { // the first creates the queue
				results[name], errs[name] = tx.handleIn(ctx, n, name, failures[name])
				assert.False(t, errs[name] != nil && once.AckSafe(errs[name]), name)
			}
			return tx.write(ctx, "the caller's")
		}))
		c.requireWrites(t, "kept", "also kept", "the caller's")
		for name, result := range results {
			isFinal := name != "error" && name != "panic"
			assert.Equal(t, isFinal, result.AckSafe(), name)
			assert.Equal(t, isFinal, once.AckSafe(errs[name]), name)
		}
		assert.ErrorAs(t, errs["error"], new(*once.HandlerError))
		violations, err := storeadmin.Verify(t.Context(), c.store, nil)
		require.NoError(t, err)
		assert.Empty(t, violations)

		result, err, _ := c.deliver(3, "refused before", nil)
		assert.ErrorAs(t, err, new(*once.RefusedError))
		assert.True(t, result.Duplicate)
		result, _, _ = c.deliver(0, "failed before", nil)
		assert.Equal(t, "failed before", result.Answer)
	}, callersWithSavepoints)
}

func TestInGoesOnAfterAFailedStatement(t *testing.T) {
	onEachCaller(t, func(t *testing.T, c caller) {
		require.NoError(t, c.transact(func(ctx context.Context, tx callersTx) error {
			_, err := tx.handleIn(ctx, 1, "twice", func(ctx context.Context) error {
				if tx.insert == nil {
					return refuse(ctx)
				}
				return once.Refuse(tx.insert(ctx, "twice"))
			})
			assert.ErrorAs(t, err, new(*once.RefusedError))
			ending, cancel := context.WithCancel(ctx)
			defer cancel()
			_, err = tx.handleIn(ending, 2, "cancelled", func(context.Context) error {
				cancel()
				return nil
			})
			assert.ErrorIs(t, err, context.Canceled)
			return tx.write(ctx, "kept")
		}))
		c.requireWrites(t, "kept")
	}, callersWithSavepoints)
}

func TestInAbortsWhereItCannotUndo(t *testing.T) {
	onEachCaller(t, func(t *testing.T, c caller) {
		for n, name := range []string{"error", "panic", "refusal"} {
			var earlier, result once.Result[string]
			var handleErr error
			require.Error(t, c.transact(func(ctx context.Context, tx callersTx) (err error) {
				earlier, err = tx.handleIn(ctx, 100, "earlier", nil)
				require.NoError(t, err)
				result, handleErr = tx.handleIn(ctx, n, name, failures[name])
				return nil
			}), name)
			c.requireWrites(t)
			assert.False(t, earlier.AckSafe())
			assert.Equal(t, name == "refusal", result.AckSafe(), name)
			assert.Equal(t, name == "refusal", once.AckSafe(handleErr), name)
		}
		result, handleErr, commitErr := c.deliver(2, "refused before", nil)
		require.NoError(t, commitErr)
		assert.ErrorAs(t, handleErr, new(*once.RefusedError))
		assert.True(t, result.AckSafe())
	}, callersOnMongo)
}

// The driver's loop must not report success for a transaction that In has aborted.
func TestInRefusesInsideWithTransaction(t *testing.T) {
	t.Parallel()
	db, c, insert := mongoCaller(t)
	require.NoError(t, db.Client().UseSession(t.Context(), func(ctx context.Context) error {
		_, err := mongodriver.SessionFromContext(ctx).WithTransaction(ctx, func(ctx context.Context) (any, error) {
			tx := callersTx{joinedTx: db.Tx(ctx), insert: insert}
			_, err := tx.handleIn(ctx, 1, "refused", refuse)
			assert.ErrorAs(t, err, new(*once.RefusedError))
			return nil, insert(ctx, "the caller's")
		}, mongo.TransactionOptions())
		return err
	}))
	assert.Equal(t, 1, c.rows())
}

func TestInHandlesConcurrentDuplicatesOnce(t *testing.T) {
	onEachCaller(t, func(t *testing.T, c caller) {
		names := []string{"a", "b", "c", "d"}
		answers := make([]string, len(names))
		var wg sync.WaitGroup
		for i, name := range names {
			wg.Go(func() {
				for {
					result, handleErr, commitErr := c.deliver(1, name, nil)
					answers[i] = result.Answer
					if result.AckSafe() || handleErr != nil && !assert.ErrorIs(t, handleErr, countersign.ErrRetryable) || handleErr == nil && !assert.NoError(t, commitErr) {
						return
					}
				}
			})
		}
		wg.Wait()
		require.Len(t, slices.Compact(answers), 1)
		c.requireWrites(t, answers[0])
	}, callersWithSavepoints, callersOnMongo)
}

func TestInDoesNotTrustAnOldSnapshot(t *testing.T) {
	onEachCaller(t, func(t *testing.T, c caller) {
		require.NoError(t, c.transact(func(ctx context.Context, tx callersTx) error {
			_, err := once.In(ctx, tx.joinedTx, id(2), func(context.Context) (int, error) { return 0, nil }) // takes the snapshot
			require.NoError(t, err)
			result, _, _ := c.deliver(1, "first", nil)
			require.True(t, result.AckSafe())
			_, err = tx.handleIn(ctx, 1, "second", nil)
			assert.ErrorIs(t, err, countersign.ErrRetryable)
			return nil
		}))
		c.requireWrites(t, "first")
	}, map[string]func(*testing.T) caller{"repeatable read": pgxCaller(pgx.RepeatableRead)})
}

func TestInNests(t *testing.T) {
	onEachCaller(t, func(t *testing.T, c caller) {
		var undone, kept once.Result[string]
		require.NoError(t, c.transact(func(outer context.Context, tx callersTx) error {
			_, err := tx.handleIn(outer, 1, "fails", func(ctx context.Context) (err error) {
				undone, err = tx.handleIn(ctx, 2, "undone", nil)
				require.NoError(t, err)
				_, err = tx.handleIn(outer, 3, "overlaps", nil)
				assert.ErrorAs(t, err, new(*once.UsageError))
				return errSoldOut
			})
			require.ErrorIs(t, err, errSoldOut)
			_, err = tx.handleIn(outer, 4, "succeeds", func(ctx context.Context) (err error) {
				kept, err = tx.handleIn(ctx, 5, "kept", nil)
				return err
			})
			return err
		}))
		assert.False(t, undone.AckSafe())
		assert.True(t, kept.AckSafe())
		c.requireWrites(t, "succeeds", "kept")
	}, callersWithSavepoints)
}

func TestHandlerOfInCannotCommit(t *testing.T) {
	callers := map[string]func(*testing.T) caller{}
	for _, name := range []string{"sqlite", "pgx", "TxSQL"} {
		callers[name] = callersWithSavepoints[name]
	}
	onEachCaller(t, func(t *testing.T, c caller) {
		require.Error(t, c.transact(func(ctx context.Context, tx callersTx) error {
			_, err := tx.handleIn(ctx, 1, "committed", func(context.Context) error {
				assert.Error(t, tx.commit())
				return nil
			})
			assert.ErrorIs(t, err, store.ErrTxDone)
			return nil
		}))
		c.requireWrites(t)
	}, callers)
}

// With open rows, no rollback can be sent.
func TestInCommitsNothingThatItCouldNotUndo(t *testing.T) {
	t.Parallel()
	db := onPostgres(t, 2)
	tx, err := openSQL(t, db, 1).BeginTx(t.Context(), nil)
	require.NoError(t, err)
	_, err = callersTx{joinedTx: db.TxSQL(tx), insert: insertSQL(tx)}.handleIn(t.Context(), 1, "lost", func(ctx context.Context) error {
		_, err := tx.QueryContext(ctx, "SELECT generate_series(1, 3)") //nolint:rowserrcheck,sqlclosecheck // the mistake
		return errors.Join(err, errSoldOut)
	})
	require.ErrorIs(t, err, errSoldOut)
	require.Error(t, tx.Commit())
	assert.Zero(t, countPostgres(t, db))
}

func TestInStoresNoRefusalThatRestsOnADeadlock(t *testing.T) {
	t.Parallel()
	db := onPostgres(t, 2)
	runs := 0
	handle := func(ctx context.Context, tx *postgres.Tx) error {
		_, err := once.In(ctx, tx, id(1), func(ctx context.Context) (int, error) {
			runs++
			_, err := tx.PGX.Exec(ctx, fmt.Sprintf("DO $$ BEGIN IF %d < 3 THEN RAISE deadlock_detected; END IF; END $$", runs))
			return runs, once.Refuse(err)
		})
		return err
	}
	tx, err := db.Pool().Begin(t.Context())
	require.NoError(t, err)
	assert.ErrorAs(t, handle(t.Context(), db.Tx(tx)), new(*store.BusyError))
	require.NoError(t, tx.Commit(t.Context()))
	require.NoError(t, db.InTx(t.Context(), handle))
	assert.Equal(t, 3, runs)
}

func TestInCalledWrongly(t *testing.T) {
	t.Parallel()
	db := onSQLite(t)
	for _, tx := range []once.Tx{nil, (*memory.Tx)(nil), &memory.Tx{}, db.Tx(nil)} {
		result, err := once.In(t.Context(), tx, id(1), func(context.Context) (int, error) { return 0, nil })
		assert.ErrorAs(t, err, new(*once.UsageError))
		assert.False(t, result.AckSafe())
	}
}

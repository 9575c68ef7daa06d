package occurrence_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/sqlitetemplate"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestWaitingForOwnTransactionCountsAsAnAttempt(t *testing.T) {
	open := func(t *testing.T) *sqlite.Store {
		db, err := sqlite.Open(t.Context(), sqlitetemplate.NewFile(t), &sqlite.Options{BusyTimeout: 100 * time.Millisecond})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		return db
	}
	work := func(t *testing.T, db *sqlite.Store, h occurrence.Handler) occurrence.Handled {
		_, err := orderJob.Record(t.Context(), db, 1, nil)
		require.NoError(t, err)
		w := occurrence.NewWorker(db, countersign.DefaultScope(), quietWorker)
		isFirst := true
		w.Handle(orderJob.Trigger(), func(ctx context.Context, job occurrence.Claimed) error {
			if !isFirst { // on a slow machine it is due again
				return nil
			}
			isFirst = false
			return h(ctx, job)
		})
		handled, err := w.RunDue(t.Context())
		require.NoError(t, err)
		return handled
	}
	write := func(ctx context.Context, db *sqlite.Store) error {
		return db.InTx(ctx, func(context.Context, *sqlite.Tx) error { return nil })
	}

	t.Run("with the outer context", func(t *testing.T) {
		db := open(t)
		handled := work(t, db, func(ctx context.Context, _ occurrence.Claimed) error {
			return db.InTx(ctx, func(context.Context, *sqlite.Tx) error { return write(ctx, db) })
		})
		require.Len(t, handled.Failed, 1)
		assert.Contains(t, handled.Failed[0].LastError, "its own transaction")
	})
	t.Run("not if that commits", func(t *testing.T) {
		db := open(t)
		handled := work(t, db, func(ctx context.Context, _ occurrence.Claimed) (beside error) {
			assert.NoError(t, db.InTx(ctx, func(context.Context, *sqlite.Tx) error {
				beside = write(ctx, db)
				return nil
			}))
			return beside
		})
		assert.Len(t, handled.Postponed, 1)
	})
	t.Run("not if another store is busy", func(t *testing.T) {
		db := open(t)
		other := memory.New()
		handled := work(t, db, func(ctx context.Context, _ occurrence.Claimed) error {
			return db.InTx(ctx, func(ctx context.Context, _ *sqlite.Tx) error {
				return other.InTx(ctx, func(context.Context, *memory.Tx) error { return &store.BusyError{} })
			})
		})
		assert.Len(t, handled.Postponed, 1)
	})
}

package memory_test

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Only the context could tell that this write is inside a transaction.
func TestWriteThatWaitsForItsHandlersTransactionFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		nested := occurrence.Define[int]("nested", occurrence.JobOptions{Attempts: 1})
		_, err := nested.Record(t.Context(), db, 1, nil)
		require.NoError(t, err)
		w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
		nested.Handle(w, func(ctx context.Context, _ int, _ occurrence.Claimed) error {
			return db.InTx(ctx, func(context.Context, *memory.Tx) error {
				_, err := nested.Record(ctx, db, 2, nil)
				return err
			})
		})
		handled, err := w.RunDue(t.Context())
		require.NoError(t, err)
		require.Len(t, handled.Failed, 1)
		assert.Contains(t, handled.Failed[0].LastError, "its own transaction")
	})
}

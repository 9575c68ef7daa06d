package occurrence_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCancelledJobLogsOneLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newQueue(t)
		record(t, db, 1)
		var log strings.Builder
		w := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		occurrence.Handle(w, "send", func(ctx context.Context, _ struct{}, job occurrence.Claimed) error {
			_, err := db.CancelOccurrence(t.Context(), occurrence.CancelOccurrence{Scope: scope, ID: job.ID, Operator: "ada"})
			assert.NoError(t, err)
			<-ctx.Done()
			return ctx.Err()
		})
		require.ErrorIs(t, during(t, w, synctest.Wait), context.Canceled)
		assert.Contains(t, log.String(), "a running job was cancelled")
		assert.Equal(t, 1, strings.Count(log.String(), "\n"), log.String())
	})
}

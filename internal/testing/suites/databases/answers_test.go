package databases_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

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

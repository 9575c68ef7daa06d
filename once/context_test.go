package once_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHandlersContextIsRefusedAfterTheCommitWithTheRemedy(t *testing.T) {
	db := memory.New()
	defer db.Close()
	var inner context.Context
	_, err := once.Do(t.Context(), db, message, func(ctx context.Context, _ *memory.Tx) (bool, error) {
		inner = context.WithoutCancel(ctx)
		return true, nil
	})
	require.NoError(t, err)

	err = relay.Send(inner, db, relay.Message{Kind: "statistics"})
	assert.ErrorIs(t, err, store.ErrNestedTransaction)
	assert.ErrorContains(t, err, "a context from outside")
	assert.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "statistics"}))
}

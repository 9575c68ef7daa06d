package stack_test

import (
	"context"
	"database/sql"
	"testing"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The caller overlooks the error of a statement. Then the Commit of bun's driver rolls back, and returns nil.
func TestCommitOfFailedTransactionIsNotSafe(t *testing.T) {
	onEachDriver(t, func(t *testing.T, open opener) {
		s := newShop(t, open, postgres.Options{})
		var result once.Result[int]
		_ = inOwnTransaction(t.Context(), s.db, s.handle, func(tx *sql.Tx, joined *postgres.Tx) (err error) {
			result, err = once.In(t.Context(), joined, message("1"), func(ctx context.Context) (int, error) { return 0, exec(ctx, tx, insertOrder) })
			require.NoError(t, err)
			require.Error(t, exec(t.Context(), tx, insertOrder))
			return nil
		})
		assert.Zero(t, s.takeOrders(t))
		assert.False(t, result.AckSafe())
	})
}

package sqlitetest_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The store's id is part of every idempotency key, so a fake that tests share must not see one id twice.
func TestCopiesShareNoRecordAndNoID(t *testing.T) {
	const copies = 3 // the first may be the file of which the template is made
	ids := map[string]bool{}
	for range copies {
		db := sqlitetest.New(t).Open()
		require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *sqlite.Tx) error {
			return tx.Record(ctx, "send-invoice", "order-42", 1999)
		}))
		countersigntest.Jobs[int](t, db, "send-invoice", 1)

		var id string
		const query = "SELECT value FROM countersign_store WHERE name = 'id'"
		require.NoError(t, db.DB().QueryRowContext(t.Context(), query).Scan(&id))
		ids[id] = true
	}
	assert.Len(t, ids, copies)
}

package mongotest_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/mongotest"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/require"
)

// The example needs a server, whose address is in COUNTERSIGN_TEST_MONGO_URI.
func Example() {
	var t *testing.T // of your test
	db := mongotest.New(t, "").Open()

	err := db.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) error {
		return tx.Record(ctx, "send-invoice", "order-42", 1999)
	})
	require.NoError(t, err)
	require.Equal(t, 1999, countersigntest.Jobs[int](t, db, "send-invoice", 1)[0].Payload)
}

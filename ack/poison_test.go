package ack_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
)

// A handler that ends its own transaction fails in every attempt. That is no outage of the database, so the attempts count.
func TestAbortedTransactionsCount(t *testing.T) {
	contract := orders()
	contract.Lease.Length = 5 * time.Minute
	db := sqlitetest.New(t).Open()
	handle := ack.Atomic(db, func(ctx context.Context, tx *sqlite.Tx, _ *ack.Attempt) (ack.Evidence, error) {
		_, _ = tx.SQL.ExecContext(ctx, "ROLLBACK")
		return ack.Evidence{ID: "row"}, nil
	})
	for _, want := range []string{"nack", "nack", "reject"} {
		assert.Equal(t, want, deliverOnce(t, db, contract, handle), recordOfA(t, db).Reason)
	}
}

package ack_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest/mongotest"
	"github.com/countersign/countersign/countersigntest/postgrestest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// A handler that ends its own transaction fails in every attempt. That is no outage of the database, so the attempts count.
func TestAbortedTransactionsCount(t *testing.T) {
	const patience = 5 * time.Minute
	contract := orders()
	contract.Lease.Length = patience
	reachesTheLimit := func(t *testing.T, l ack.Ledger, handle ack.Handler) {
		t.Helper()
		for _, want := range []string{"nack", "nack", "reject"} {
			assert.Equal(t, want, deliverOnce(t, l, contract, handle), recordOfA(t, l).Reason)
		}
	}
	t.Run("sqlite", func(t *testing.T) {
		db := sqlitetest.New(t).Open()
		reachesTheLimit(t, db, ack.Atomic(db, func(ctx context.Context, tx *sqlite.Tx, _ *ack.Attempt) (ack.Evidence, error) {
			_, _ = tx.SQL.ExecContext(ctx, "ROLLBACK")
			return ack.Evidence{ID: "row"}, nil
		}))
	})
	t.Run("postgres", func(t *testing.T) {
		db := postgrestest.New(t, "").Open()
		reachesTheLimit(t, db, ack.Atomic(db, func(ctx context.Context, tx *postgres.Tx, _ *ack.Attempt) (ack.Evidence, error) {
			_, _ = tx.PGX.Exec(ctx, "SELECT 1/0")
			return ack.Evidence{ID: "row"}, nil
		}))
	})
	t.Run("mongo", func(t *testing.T) {
		// The store blames the handler only after several runs, which must fit into the busy timeout.
		options := &mongo.Options{Database: mongotest.New(t, "").Open().Database().Name(), BusyTimeout: patience}
		db, err := mongo.Open(t.Context(), serverenv.Mongo.Address(t), options)
		require.NoError(t, err)
		defer func() { assert.NoError(t, db.Close()) }()
		reachesTheLimit(t, db, ack.Atomic(db, func(ctx context.Context, _ *mongo.Tx, _ *ack.Attempt) (ack.Evidence, error) {
			for range 2 {
				_, _ = db.Database().Collection("seen").InsertOne(ctx, bson.M{"_id": 1})
			}
			return ack.Evidence{ID: "row"}, nil
		}))
	})
}

package mongo_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
)

// A duplicate key ends the transaction, and the server labels the errors of later commands as transient.
func TestViolationInAUsersCollectionIsNeverBusy(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	patient := made(t, nil, nil, "a")
	s, err := mongo.New(t.Context(), patient.Client(), &mongo.Options{Database: patient.Database().Name(), BusyTimeout: 200 * time.Millisecond})
	require.NoError(t, err)
	defer func() { assert.NoError(t, s.Close()) }()
	seats := s.Database().Collection("seats")
	book := func(ctx context.Context, seat int) error {
		_, err := seats.InsertOne(ctx, bson.M{"_id": seat})
		return err
	}
	require.NoError(t, book(t.Context(), 7))
	for name, result := range map[string]func(ctx context.Context, tx *mongo.Tx, violation error) error{
		"returns it after a request": func(ctx context.Context, tx *mongo.Tx, violation error) error {
			_, _ = tx.CommitOwner(ctx, commitTo("a", 0))
			return violation
		},
		"replaces the error of a request": func(ctx context.Context, tx *mongo.Tx, _ error) error {
			_, _ = tx.CommitOwner(ctx, commitTo("a", 0))
			return assert.AnError
		},
		"writes on": func(ctx context.Context, _ *mongo.Tx, _ error) error { return mongo.Classify(book(ctx, 8)) },
	} {
		err := s.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) error {
			return result(ctx, tx, book(ctx, 7))
		})
		require.Error(t, err, name)
		assert.False(t, errors.As(err, new(*store.BusyError)), "%s: %v", name, err)
		assert.Equal(t, name == "returns it after a request", driver.IsDuplicateKeyError(err), name)
	}
}

// The driver takes a connection for each command, and none for a transaction.
func TestOpenTransactionsHoldNoConnection(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	s := made(t, nil, nil, "a")
	const transactions = 120 // more than the driver's pool has by default
	seats := s.Database().Collection("seats")
	var open, all sync.WaitGroup
	open.Add(transactions)
	for range transactions {
		isOpen := sync.OnceFunc(open.Done)
		all.Go(func() {
			defer isOpen()
			assert.NoError(t, s.InTx(t.Context(), func(ctx context.Context, _ *mongo.Tx) error {
				if _, err := seats.CountDocuments(ctx, bson.M{}); err != nil {
					return err
				}
				isOpen()
				open.Wait()
				_, err := seats.CountDocuments(t.Context(), bson.M{})
				return err
			}))
		})
	}
	all.Wait()
}

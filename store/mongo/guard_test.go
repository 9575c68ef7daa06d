package mongo_test

import (
	"context"
	"errors"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
)

// ownCollection returns a new collection of the user's.
func ownCollection(t *testing.T, db *driver.Database) *driver.Collection {
	t.Helper()
	require.NoError(t, db.CreateCollection(t.Context(), "own"))
	return db.Collection("own")
}

func countDocuments(t *testing.T, c *driver.Collection, filter bson.M) int {
	t.Helper()
	n, err := c.CountDocuments(t.Context(), filter)
	require.NoError(t, err)
	return int(n)
}

func TestHandlerThatEndsItsTransactionWritesNothing(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	s := made(t, nil, nil)
	own := ownCollection(t, s.Database())
	// It has other sessions, so it notices if the first delivery leaves its locks behind.
	other, err := mongo.Open(t.Context(), server(t), &mongo.Options{Database: s.Database().Name(), BusyTimeout: patience})
	require.NoError(t, err)
	defer other.Close()
	type ending struct {
		ctx     context.Context
		cancel  context.CancelFunc
		session *driver.Session
	}
	for name, end := range map[string]func(ending){
		"abort":              func(e ending) { _ = e.session.AbortTransaction(e.ctx) },
		"commit":             func(e ending) { assert.Error(t, e.session.CommitTransaction(e.ctx)) },
		"end of the session": func(e ending) { e.session.EndSession(e.ctx) },
		"ended context":      func(e ending) { e.cancel() },
		"panic":              func(ending) { panic(assert.AnError) },
		"abort and start": func(e ending) {
			assert.NoError(t, errors.Join(e.session.AbortTransaction(e.ctx), e.session.StartTransaction()))
		},
		"abort, start and commit": func(e ending) {
			assert.NoError(t, errors.Join(e.session.AbortTransaction(e.ctx), e.session.StartTransaction()))
			_, err := own.InsertOne(e.ctx, bson.M{})
			assert.ErrorContains(t, err, "only InTx may start a transaction")
			assert.Error(t, e.session.CommitTransaction(e.ctx))
		},
		"commit and start": func(e ending) {
			_ = e.session.CommitTransaction(e.ctx)
			assert.NoError(t, e.session.StartTransaction())
		},
		"ignored error": func(e ending) {
			_, err := own.InsertMany(e.ctx, []bson.M{{"_id": 1}, {"_id": 1}})
			assert.Error(t, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			message := once.Message{Handler: "h", ID: name}
			document := bson.M{"message": name}
			var leaked context.Context
			deliver := func() {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				_, err := once.Do(ctx, s, message, func(ctx context.Context, _ *mongo.Tx) (string, error) {
					leaked = context.WithoutCancel(ctx)
					_, err := own.InsertOne(ctx, document)
					require.NoError(t, err)
					end(ending{ctx, cancel, driver.SessionFromContext(ctx)})
					_, _ = own.InsertOne(leaked, document)
					return "first", nil
				})
				assert.False(t, once.AckSafe(err) || once.IsDeadLetter(err), "%v", err)
			}
			if name == "panic" {
				require.PanicsWithValue(t, assert.AnError, deliver)
			} else {
				deliver()
			}
			answer, err := once.Do(t.Context(), other, message, func(context.Context, *mongo.Tx) (string, error) { return "second", nil })
			require.NoError(t, err)
			assert.Equal(t, "second", answer)

			_, err = own.InsertOne(leaked, document)
			assert.Error(t, err)
			_, err = s.Client().BulkWrite(leaked, []driver.ClientBulkWrite{
				{Database: s.Database().Name(), Collection: own.Name(), Model: driver.NewClientInsertOneModel().SetDocument(document)},
			})
			assert.Error(t, err)
			assert.Zero(t, countDocuments(t, own, document))
		})
	}
}

func TestTxDoesNotJoinTheNextTransaction(t *testing.T) {
	t.Parallel()
	s := made(t, nil, nil, "a")
	ctx, session := session(t, s)
	require.NoError(t, session.StartTransaction(mongo.TransactionOptions()))
	tx := s.Tx(ctx)
	_, err := tx.LoadOwner(ctx, durable.LoadOwner{Owner: "a"})
	require.NoError(t, err)
	require.NoError(t, session.AbortTransaction(t.Context()))
	require.NoError(t, session.StartTransaction(mongo.TransactionOptions()))
	for request, err := range requests(ctx, tx) {
		require.ErrorIs(t, err, store.ErrTxDone, request)
	}
	require.NoError(t, session.CommitTransaction(ctx))
	untouched(t, s)
}

package databases_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

func TestMongoConflictIsRepeated(t *testing.T) {
	t.Parallel()
	db := onMongo(t)
	rows := db.Database().Collection("rows")
	_, err := rows.InsertOne(t.Context(), bson.M{"_id": "stock", "n": 0})
	require.NoError(t, err)
	more := bson.M{"$inc": bson.M{"n": 1}}
	for name, classify := range map[string]func(error) error{"as it is": func(err error) error { return err }, "classified": mongo.Classify} {
		t.Run(name, func(t *testing.T) {
			runs := 0
			_, err := once.Do(t.Context(), db, once.Message{Handler: "handler", ID: name}, func(ctx context.Context, _ *mongo.Tx) (string, error) {
				if runs++; runs == 1 { // another transaction is faster
					if _, err := rows.UpdateOne(t.Context(), bson.M{"_id": "stock"}, more); err != nil {
						return "", err
					}
				}
				_, err := rows.UpdateOne(ctx, bson.M{"_id": "stock"}, more)
				return "done", classify(err)
			})
			require.NoError(t, err)
			assert.Equal(t, 2, runs)
		})
	}
	t.Run("an ignored error is not", func(t *testing.T) {
		runs := 0
		_, err := once.Do(t.Context(), db, id(1), func(ctx context.Context, _ *mongo.Tx) (string, error) {
			runs++
			for range 2 {
				_, _ = rows.InsertOne(ctx, bson.M{"_id": "twice"})
			}
			return "", nil
		})
		require.ErrorIs(t, err, countersign.ErrRetryable)
		assert.LessOrEqual(t, runs, 3)
	})
}

// If other transactions win several times, the message is handled in the end.
func TestMongoRepeatsWhileOthersAreFaster(t *testing.T) {
	t.Parallel()
	db := onMongo(t)
	rows := db.Database().Collection("rows")
	_, err := rows.InsertOne(t.Context(), bson.M{"_id": "stock", "n": 0})
	require.NoError(t, err)
	more := bson.M{"$inc": bson.M{"n": 1}}
	runs := 0
	_, err = once.Do(t.Context(), db, id(1), func(ctx context.Context, tx *mongo.Tx) (string, error) {
		if runs++; runs <= 3 { // another transaction is faster
			_, err := rows.UpdateOne(t.Context(), bson.M{"_id": "stock"}, more)
			require.NoError(t, err)
		}
		_, err := rows.UpdateOne(ctx, bson.M{"_id": "stock"}, more)
		if err != nil {
			_, _ = tx.LockMessage(ctx, once.Key{Handler: "other", ID: "1"}) // or any read through tx, for a log
		}
		return "", err
	})
	require.NoError(t, err)
}

package snippets_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest/mongotest"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// startObserver runs an observer until the test ends.
func startObserver(t *testing.T, observer *eventlog.Observer) {
	var running sync.WaitGroup
	running.Go(func() { _ = observer.Run(t.Context()) })
	t.Cleanup(running.Wait)
}

// docs/core/events.md puts the replay first on MongoDB. In the other order, the observer saves its progress during each
// attempt of this transaction, which then has a write conflict.
func TestEventsRebuildInPlaceOnMongoUnderTraffic(t *testing.T) {
	db := mongotest.New(t, "").Open()
	ctx, _ := newRunContext(t)
	log := newOrderLog(t, db)
	require.NoError(t, db.Database().CreateCollection(ctx, "activity"))
	activity := db.Database().Collection("activity")
	key := eventlog.ObserverKey{Sequence: eventlog.Log(europe), Name: "activity"}
	observer, err := eventlog.NewTxObserver(db, func(ctx context.Context, _ *mongo.Tx, d eventlog.Delivery) error {
		_, err := activity.InsertOne(ctx, bson.M{"source": d.Source})
		return err
	}, eventlog.ObserverOptions{Name: key.Name, Sequence: key.Sequence})
	require.NoError(t, err)
	startObserver(t, observer)

	var appended int64
	appendAndWait := func(maxWait time.Duration) error {
		_, err := log.Append(ctx, newOrderPlaced())
		require.NoError(t, err)
		appended++
		waiting, cancel := context.WithTimeout(ctx, maxWait)
		defer cancel()
		return eventlog.WaitCaughtUp(waiting, db, key)
	}
	require.NoError(t, appendAndWait(hangGuard))

	require.NoError(t, db.InTx(ctx, func(ctx context.Context, tx *mongo.Tx) error {
		if _, err := tx.ReplayObserver(ctx, eventlog.ReplayObserver{Key: key}); err != nil {
			return err
		}
		_, err := activity.DeleteMany(ctx, bson.M{})
		_ = appendAndWait(300 * time.Millisecond) // times out, because the observer waits for this transaction
		return err
	}))
	require.NoError(t, eventlog.WaitCaughtUp(ctx, db, key))
	documents, err := activity.CountDocuments(ctx, bson.M{})
	require.NoError(t, err)
	assert.Equal(t, appended, documents)
}

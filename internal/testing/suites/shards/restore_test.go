//go:build unix

package shards

import (
	"context"
	"fmt"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"
	mongodriver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

func (c cluster) testRestore(t *testing.T) {
	const messages = 20
	s := c.newStore(t, "restored")
	storeOptions := &mongo.Options{Database: s.Database().Name()}
	handleAll := func() (runs int) {
		for i := range messages {
			message := once.Message{Handler: handlerName, ID: fmt.Sprint("message-", i)}
			require.NoError(t, errorOf(once.Do(t.Context(), s, message, func(context.Context, *mongo.Tx) (bool, error) {
				runs++
				return true, nil
			})))
		}
		return runs
	}
	handleAll()
	spread := c.countDocuments(t, s)
	require.NotContains(t, spread, 0)
	restoreCollection(t, s.Database().Collection(shardedCollection))
	require.Contains(t, c.countDocuments(t, s), 0)

	interrupted, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	client := c.connectWatched(t, func(command string) {
		if command == "moveRange" {
			interrupt()
		}
	})
	require.ErrorIs(t, mongo.Shard(interrupted, client, storeOptions, nil), countersign.ErrRetryable)
	require.NoError(t, mongo.Shard(t.Context(), client, storeOptions, nil))
	assert.Equal(t, spread, c.countDocuments(t, s))
	assert.Zero(t, handleAll())

	client = c.connectWatched(t, func(command string) {
		assert.NotContains(t, []string{"listShards", "shardCollection", "moveRange"}, command, "needs a role for the cluster")
	})
	require.NoError(t, mongo.Shard(t.Context(), client, storeOptions, nil))
}

// With chunks of 1 MB, each shard's range is too large for one move.
func (c cluster) testLargeRestore(t *testing.T) {
	ctx := t.Context()
	s := c.newStore(t, "restored_large")
	config := s.Client().Database("config")
	chunkSize := bson.M{"_id": "chunksize", "value": 1}
	require.NoError(t, errorOf(config.Collection("settings").InsertOne(ctx, chunkSize)))
	defer func() { assert.NoError(t, errorOf(config.Collection("settings").DeleteOne(ctx, chunkSize))) }()
	var documents []bson.M
	for i := range int32(256 * len(c.Shards)) {
		documents = append(documents, bson.M{"p": i * shardKeys / int32(256*len(c.Shards)), "filler": make([]byte, 16<<10)})
	}
	collection := s.Database().Collection(shardedCollection)
	require.NoError(t, errorOf(collection.InsertMany(ctx, documents)))
	restoreCollection(t, collection)

	require.NoError(t, mongo.Shard(ctx, s.Client(), &mongo.Options{Database: s.Database().Name()}, nil))
	assert.Contains(t, c.countDocuments(t, s), 0, "the test has no range that is too large")
	hasShardKey := bson.M{"_id": s.Database().Name() + "." + shardedCollection, "key.p": 1}
	assert.NoError(t, config.Collection("collections").FindOne(ctx, hasShardKey).Err())
}

// restoreCollection does what mongorestore --drop does: it copies the indexes and the documents, but not the shard key.
func restoreCollection(t *testing.T, collection *mongodriver.Collection) {
	ctx := t.Context()
	var indexes, documents []bson.Raw
	cursor, err := collection.Indexes().List(ctx)
	require.NoError(t, err)
	require.NoError(t, cursor.All(ctx, &indexes))
	cursor, err = collection.Find(ctx, bson.D{})
	require.NoError(t, err)
	require.NoError(t, cursor.All(ctx, &documents))

	require.NoError(t, collection.Drop(ctx))
	createIndexes := bson.D{{Key: "createIndexes", Value: collection.Name()}, {Key: "indexes", Value: indexes}}
	require.NoError(t, collection.Database().RunCommand(ctx, createIndexes).Err())
	require.NoError(t, errorOf(collection.InsertMany(ctx, documents)))
}

// connectWatched returns a client that calls watch before it sends a command.
func (c cluster) connectWatched(t *testing.T, watch func(command string)) *mongodriver.Client {
	monitor := &event.CommandMonitor{Started: func(_ context.Context, e *event.CommandStartedEvent) { watch(e.CommandName) }}
	client, err := mongodriver.Connect(options.Client().ApplyURI(c.URI()).SetMonitor(monitor))
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, client.Disconnect(context.Background())) })
	return client
}

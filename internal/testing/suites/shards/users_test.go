//go:build unix

package shards

import (
	"context"
	"fmt"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

const (
	shardKeys       = 1 << 16
	usersCollection = "orders"
)

func (c cluster) testUsersDocuments(t *testing.T, s *mongo.Store) {
	c.zone(t, s.Database().Name())
	t.Run("commit with the message", func(t *testing.T) { c.testCommitWithMessage(t, s) })
	t.Run("are seen through the other router", func(t *testing.T) { c.testOtherRouter(t, s.Database().Name()) })
}

// firstKey returns the lowest shard key on a shard.
func (c cluster) firstKey(shard int) int32 { return int32(shard * shardKeys / len(c.Shards)) } //nolint:gosec // at most shardKeys

// zone gives each shard a zone with the range that it has of the library's collection, and shards the user's collection by them.
func (c cluster) zone(t *testing.T, database string) {
	t.Helper()
	bound := func(shard int) bson.M {
		switch shard {
		case 0:
			return bson.M{"p": bson.MinKey{}}
		case len(c.Shards):
			return bson.M{"p": bson.MaxKey{}}
		}
		return bson.M{"p": c.firstKey(shard)}
	}
	for i, shard := range c.Shards {
		c.Routers[0].Run("addShardToZone", shard, bson.M{"zone": shard})
		for _, collection := range []string{shardedCollection, usersCollection} {
			c.Routers[0].Run("updateZoneKeyRange", database+"."+collection, bson.M{"min": bound(i), "max": bound(i + 1), "zone": shard})
		}
	}
	c.Routers[0].Run("shardCollection", database+"."+usersCollection, bson.M{"key": bson.M{"p": 1}})
}

func (c cluster) testCommitWithMessage(t *testing.T, s *mongo.Store) {
	const n = 2 * manyCallers
	orders := s.Database().Collection(usersCollection)
	handle := func(ctx context.Context, id string, key int32) error {
		return errorOf(once.Do(ctx, s, once.Message{Handler: handlerName, ID: id}, func(ctx context.Context, _ *mongo.Tx) (bool, error) {
			return true, errorOf(orders.InsertOne(ctx, bson.M{"_id": id, "p": key}))
		}))
	}
	for _, callers := range []int{1, manyCallers} {
		found := c.count(t, func() {
			inParallel(t, callers, n, func(ctx context.Context, i int) error {
				id := fmt.Sprint("beside-", callers, "-", i)
				return handle(ctx, id, mongo.MessageShardKey(handlerName, id))
			})
		})
		c.report(t, fmt.Sprintf("message with a user's document, %d callers", callers), n, found)
		assert.Zero(t, found.twoPhaseCommits())
	}

	found := c.count(t, func() {
		inParallel(t, manyCallers, n, func(ctx context.Context, i int) error {
			owner := fmt.Sprint("beside-", i)
			return s.InTx(ctx, func(ctx context.Context, tx *mongo.Tx) error {
				if _, err := orders.InsertOne(ctx, bson.M{"_id": owner, "p": mongo.OwnerShardKey(owner)}); err != nil {
					return err
				}
				return errorOf(tx.CommitOwner(ctx, durable.Commit{Owner: owner, Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload)}))
			})
		})
	})
	c.report(t, "owner's commit with a user's document", n, found)
	assert.Zero(t, found.twoPhaseCommits())

	if len(c.Shards) > 1 { // this shows that the routers count what the tests look for
		elsewhere := (mongo.MessageShardKey(handlerName, "apart") + shardKeys/2) % shardKeys
		found = c.count(t, func() { require.NoError(t, handle(t.Context(), "apart", elsewhere)) })
		assert.Positive(t, found.twoPhaseCommits())
	}
}

// Each store has its own client and router, so the reader has not heard the time of the writer's commit.
func (c cluster) testOtherRouter(t *testing.T, database string) {
	writer := open(t, c.Routers[0].URI(), database)
	reader := open(t, c.Routers[1].URI(), database)
	type body = func(ctx context.Context, tx *mongo.Tx) error
	transactions := map[string]func(ctx context.Context, id string, read body) error{
		"once.Do": func(ctx context.Context, id string, read body) error {
			return errorOf(once.Do(ctx, reader, once.Message{Handler: handlerName, ID: id}, func(ctx context.Context, tx *mongo.Tx) (bool, error) {
				return true, read(ctx, tx)
			}))
		},
		"InTx": func(ctx context.Context, _ string, read body) error { return reader.InTx(ctx, read) },
	}
	for name, transact := range transactions {
		for i := range 8 * len(c.Shards) {
			id := fmt.Sprint(name, i)
			key := c.firstKey(i % len(c.Shards))
			_, err := writer.Database().Collection(usersCollection).InsertOne(t.Context(), bson.M{"_id": id, "p": key})
			require.NoError(t, err)
			filter := bson.M{"_id": id}
			if i/len(c.Shards)%2 == 0 { // else the router asks all shards
				filter["p"] = key
			}
			assert.NoError(t, transact(t.Context(), id, func(ctx context.Context, _ *mongo.Tx) error {
				return reader.Database().Collection(usersCollection).FindOne(ctx, filter).Err()
			}), "%s: %v", name, filter)
		}
	}
}

// The handler's collection would be on one shard, and it commits an owner on each.
func (c cluster) testNewCollection(t *testing.T) {
	s := c.newStore(t, "new_collection")
	runs := 0
	handle := func() error {
		message := once.Message{Handler: handlerName, ID: "m"}
		return errorOf(once.Do(t.Context(), s, message, func(ctx context.Context, tx *mongo.Tx) (bool, error) {
			runs++
			for _, owner := range []string{"a", "b", "c", "d", "e", "f", "g", "h"} {
				if _, err := tx.CreateOwner(ctx, durable.CreateOwner{Owner: owner, Mode: durable.EventHistory}); err != nil {
					return false, err
				}
			}
			return true, errorOf(s.Database().Collection(usersCollection).InsertOne(ctx, bson.M{"_id": "order-1"}))
		}))
	}

	err := handle()
	require.ErrorIs(t, err, countersign.ErrRetryable)
	assert.ErrorContains(t, err, "rolled back")
	assert.ErrorContains(t, err, "create your collections")
	t.Logf("after %d runs: %v", runs, err)

	require.NoError(t, s.Database().CreateCollection(t.Context(), usersCollection))
	require.NoError(t, handle())
	orders, err := s.Database().Collection(usersCollection).CountDocuments(t.Context(), bson.D{})
	require.NoError(t, err)
	assert.EqualValues(t, 1, orders)
}

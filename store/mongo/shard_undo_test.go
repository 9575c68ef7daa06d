package mongo_test

import (
	"context"
	"crypto/rand"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// newAnswered returns a store that has answered a message.
func newAnswered(t *testing.T) convertible {
	c := newConvertible(t)
	_, err := answerOnce(t.Context(), c.open(), "kept", "first")
	require.NoError(t, err)
	return c
}

// requireUsable opens the store, finds the answer of newAnswered, and writes to both collections.
func (c convertible) requireUsable() {
	c.t.Helper()
	s := c.open()
	got, err := answerOnce(c.t.Context(), s, "kept", "second")
	require.NoError(c.t, err)
	assert.Equal(c.t, "first", got)
	require.NoError(c.t, s.InTx(c.t.Context(), func(ctx context.Context, tx *mongo.Tx) error { return tx.Record(ctx, "mail", rand.Text(), 1) }))
}

// interruptAfterFirstPage leaves the store closed, with some copies.
func (c convertible) interruptAfterFirstPage() {
	ctx, interrupt := context.WithCancel(c.t.Context())
	defer interrupt()
	require.ErrorIs(c.t, mongo.ShardWithoutRouter(ctx, c.client, c.options, func(copied, _ int64) {
		if copied > 0 {
			interrupt()
		}
	}), context.Canceled)
}

func TestShardChecksBeforeItClosesTheStore(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	for name, stray := range map[string]struct {
		collection string
		id         any
	}{
		"a table of a later release": {"rows", "later\x00a\x00"},
		"a user's document":          {"events", 1},
		"copies of an earlier try":   {"sharded", "answers\x00h\x00erased\x00"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newAnswered(t)
			_, err := c.collection(stray.collection).InsertOne(t.Context(), bson.M{"_id": stray.id})
			require.NoError(t, err)
			err = mongo.ShardWithoutRouter(t.Context(), c.client, c.options, func(_, _ int64) { assert.Fail(t, "the store was closed") })
			require.ErrorAs(t, err, new(*store.UnusableError))
			c.requireUsable()
			assert.NoError(t, c.collection(stray.collection).FindOne(t.Context(), bson.M{"_id": stray.id}).Err())
		})
	}
}

func TestShardChecksPrivilegesBeforeItClosesTheStore(t *testing.T) {
	tier.Slow(t)
	const unauthorised = 13
	for _, command := range []string{"collMod", "renameCollection", "delete"} {
		t.Run(command, func(t *testing.T) {
			c := newAnswered(t)
			restricted := callersClient(t, server(t), func(o *options.ClientOptions) { o.SetAppName(t.Name()) })
			fail(t, c.open(), "alwaysOn", bson.D{{Key: "failCommands", Value: bson.A{command}}, {Key: "errorCode", Value: unauthorised}, {Key: "appName", Value: t.Name()}})
			err := mongo.ShardWithoutRouter(t.Context(), restricted, c.options, func(_, _ int64) { assert.Fail(t, "the store was closed") })
			require.ErrorAs(t, err, new(*store.UnusableError))
			assert.ErrorContains(t, err, "roles")
			c.requireUsable()
		})
	}
}

func TestConversionThatCannotGoOnIsUndone(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	for name, id := range map[string]any{
		"a table of a later release": "later\x00a\x00",
		"a user's document":          1,
		"a damaged record":           "owners\x00damaged\x00",
	} {
		t.Run(name, func(t *testing.T) {
			c := newAnswered(t)
			c.interruptAfterFirstPage()
			stray := bson.M{"_id": id}
			_, err := c.collection("events").InsertOne(t.Context(), stray, options.InsertOne().SetBypassDocumentValidation(true))
			require.NoError(t, err)

			err = mongo.ShardWithoutRouter(t.Context(), c.client, c.options, nil)
			require.ErrorAs(t, err, new(*store.UnusableError))
			require.ErrorContains(t, err, "was undone")
			c.requireUsable()
			copies, err := c.collection("sharded").CountDocuments(t.Context(), bson.M{})
			require.NoError(t, err)
			assert.Zero(t, copies, "erasure would miss them")

			_, err = c.collection("events").DeleteOne(t.Context(), stray)
			require.NoError(t, err)
			c.shard()
			c.requireUsable()
		})
	}
}

func TestAnotherProcessTakesOverAnUndoing(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := newAnswered(t)
	c.interruptAfterFirstPage()
	const undoing = 7
	killed, err := c.collection("schema").UpdateOne(t.Context(), bson.M{"sharding": bson.M{"$exists": true}},
		bson.M{"$set": bson.M{"sharding.stage": undoing, "sharding.lease": time.Millisecond}})
	require.NoError(t, err)
	require.EqualValues(t, 1, killed.ModifiedCount)
	_, err = c.collection("sharded").DeleteMany(t.Context(), bson.M{})
	require.NoError(t, err)

	c.shard()
	c.requireUsable()
}

// A slow process can freeze a collection after another one has undone the conversion.
func TestFrozenStoreWithoutAConversionIsOpenedAgain(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := newAnswered(t)
	_, err := c.collection("rows").InsertOne(t.Context(), bson.M{"_id": "later\x00a\x00"})
	require.NoError(t, err)
	require.NoError(t, c.client.Database(c.options.Database).RunCommand(t.Context(), bson.D{
		{Key: "collMod", Value: c.collection("rows").Name()},
		{Key: "validator", Value: bson.M{"layout": "converted to the sharded layout"}},
	}).Err())
	require.ErrorContains(t, mongo.ShardWithoutRouter(t.Context(), c.client, c.options, nil), "was undone")
	c.requireUsable()
}

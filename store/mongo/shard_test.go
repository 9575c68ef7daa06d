package mongo_test

import (
	"bytes"
	"context"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
)

// A convertible is a store on the replica set that a test gives the sharded layout.
type convertible struct {
	t       *testing.T
	client  *driver.Client
	options *mongo.Options
}

func newConvertible(t *testing.T) convertible {
	t.Helper()
	c := convertible{t, callersClient(t, server(t)), &mongo.Options{Database: freshDatabase(t), BusyTimeout: patience}}
	require.NoError(t, mongo.Migrate(t.Context(), c.client, c.options))
	return c
}

func (c convertible) open() *mongo.Store {
	c.t.Helper()
	s, err := mongo.New(c.t.Context(), c.client, c.options)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = s.Close() })
	return s
}

func (c convertible) shard() *mongo.Store {
	c.t.Helper()
	require.NoError(c.t, mongo.ShardWithoutRouter(c.t.Context(), c.client, c.options, nil))
	return c.open()
}

func (c convertible) collection(name string) *driver.Collection {
	return c.client.Database(c.options.Database).Collection(mongo.DefaultPrefix + name)
}

// answerOnce returns the answer to a message, which is this one if the message is new.
func answerOnce(ctx context.Context, s *mongo.Store, id, answer string) (string, error) {
	return once.Do(ctx, s, once.Message{Handler: "h", ID: id}, func(context.Context, *mongo.Tx) (string, error) { return answer, nil })
}

func createOwners(ctx context.Context, s durable.Store, ids ...string) error {
	for _, id := range ids {
		if _, err := s.CreateOwner(ctx, durable.CreateOwner{Owner: id, Mode: durable.EventHistory}); err != nil {
			return err
		}
	}
	return nil
}

func TestShardKeysNeverChange(t *testing.T) {
	// printf 'orders\0order-1' | sha256sum
	assert.EqualValues(t, 0x3e53, mongo.MessageShardKey("orders", "order-1"))
	assert.EqualValues(t, 0x0baf, mongo.OwnerShardKey("order-1"))
}

func TestShardNeedsARouter(t *testing.T) {
	t.Parallel()
	c := newConvertible(t)
	err := mongo.Shard(t.Context(), c.client, c.options, nil)
	require.ErrorAs(t, err, new(*store.UnusableError))
	assert.ErrorContains(t, err, "mongos")
	assert.NoError(t, createOwners(t.Context(), c.open(), "a"))
}

func TestInterruptedShardingGoesOn(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	ctx := t.Context()
	c := newConvertible(t)
	old := c.open()
	require.NoError(t, createOwners(ctx, old, "a"))
	for _, id := range []string{"kept", "deleted"} {
		_, err := answerOnce(ctx, old, id, "first")
		require.NoError(t, err)
	}

	interrupted, interrupt := context.WithCancel(ctx)
	defer interrupt()
	err := mongo.ShardWithoutRouter(interrupted, c.client, c.options, func(copied, _ int64) {
		if copied > 0 {
			interrupt()
		}
	})
	require.ErrorIs(t, err, context.Canceled)
	_, err = mongo.New(ctx, c.client, c.options)
	assert.ErrorContains(t, err, "not finished")
	assert.ErrorContains(t, mongo.Migrate(ctx, c.client, c.options), "not finished")

	// No validator keeps a process that still runs from deleting what was copied.
	deleted, err := c.collection("rows").DeleteOne(ctx, bson.M{"_id": "answers\x00h\x00deleted\x00"})
	require.NoError(t, err)
	require.EqualValues(t, 1, deleted.DeletedCount)

	s := c.shard()
	for id, want := range map[string]string{"kept": "first", "deleted": "second"} {
		got, err := answerOnce(ctx, s, id, "second")
		require.NoError(t, err)
		assert.Equal(t, want, got)
	}
	_, err = s.AdvanceFence(ctx, durable.AdvanceFence{Owner: "a", Fence: 1})
	assert.NoError(t, err)

	_, err = answerOnce(ctx, old, "kept", "doubled")
	assert.ErrorContains(t, err, "open it again")
	assert.ErrorContains(t, createOwners(ctx, old, "b"), "open it again")
	for _, name := range []string{"rows", "events"} {
		n, err := c.collection(name).CountDocuments(ctx, bson.M{})
		require.NoError(t, err)
		assert.Zero(t, n, "erasure would miss what stays in %s", name)
	}
}

func TestShardMigratesAStoreThatHasTheLayout(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := newConvertible(t)
	c.shard()
	deleted, err := c.collection("schema").DeleteMany(t.Context(), bson.M{"_id": bson.M{"$in": bson.A{5, 6, 7}}})
	require.NoError(t, err)
	require.EqualValues(t, 3, deleted.DeletedCount)
	assert.NoError(t, createOwners(t.Context(), c.shard(), "a"))
}

func TestShardedStoreNeedsItsUniqueIndex(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := newConvertible(t)
	c.shard()
	require.NoError(t, c.collection("sharded").Indexes().DropOne(t.Context(), "p_1_x0_1"))
	_, err := mongo.New(t.Context(), c.client, c.options)
	require.ErrorAs(t, err, new(*store.UnusableError))
	assert.ErrorContains(t, err, `["p" "x0"]`)
}

func TestRequestAcrossPartitionsGetsASnapshot(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	s := newConvertible(t).shard()
	send := func(ctx context.Context, tx *mongo.Tx) error {
		return tx.SendMessages(ctx, relay.SendMessages{Messages: []relay.Message{{Kind: "k", Key: "a"}, {Kind: "k", Key: "b"}}})
	}
	runs := func(id string, body func(context.Context, *mongo.Tx) error) (n int) {
		_, err := once.Do(t.Context(), s, once.Message{Handler: "h", ID: id}, func(ctx context.Context, tx *mongo.Tx) (bool, error) {
			n++
			return true, body(ctx, tx)
		})
		require.NoError(t, err)
		return n
	}
	readAll := func(ctx context.Context, tx *mongo.Tx) error { return errorOf(tx.ReadBacklog(ctx)) }
	assert.Equal(t, 1, runs("two new keys", send), "it locks in each partition")
	assert.Equal(t, 1, runs("two known keys", send))
	assert.Equal(t, 2, runs("a read of all partitions", readAll))
	runs("registers the trigger", func(ctx context.Context, tx *mongo.Tx) error { return tx.Record(ctx, "mail", "0", "payload") })
	assert.Equal(t, 1, runs("requests in one partition each", func(ctx context.Context, tx *mongo.Tx) error {
		if err := createOwners(ctx, tx, "c", "d"); err != nil {
			return err
		}
		return tx.Record(ctx, "mail", "1", "payload")
	}))

	session, err := s.Client().StartSession()
	require.NoError(t, err)
	defer session.EndSession(t.Context())
	body := func(ctx context.Context) (any, error) { return nil, readAll(ctx, s.Tx(ctx)) }
	_, err = session.WithTransaction(t.Context(), body, mongo.TransactionOptions())
	assert.NoError(t, err)
	_, err = session.WithTransaction(t.Context(), body)
	assert.ErrorIs(t, err, countersign.ErrMalformed, "the library can't begin a caller's transaction again")
}

// The shard of the common rows can show a handler's transaction an older state than that of its other rows.
func TestCommonRowsAreReadAfterTheLock(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := newConvertible(t)
	s := c.shard()
	_, err := once.Do(t.Context(), s, once.Message{Handler: "outer", ID: "1"}, func(ctx context.Context, tx *mongo.Tx) (bool, error) {
		mark := bson.M{"_id": "answers\x00h\x00\x00", "p": int32(0), "published_at": int64(1)}
		if _, err := c.collection("sharded").InsertOne(t.Context(), mark); err != nil {
			return false, fmt.Errorf("as pruning does: %w", err)
		}
		_, err := tx.LockMessage(ctx, once.Key{Handler: "h", ID: "pruned"})
		assert.ErrorAs(t, err, new(*countersign.RetentionGapError))
		return true, nil
	})
	assert.NoError(t, err)
}

func TestSharedReadThatHangsHoldsUpNobodyElse(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := newConvertible(t)
	c.shard()
	hangs := make(chan struct{})
	released, release := context.WithCancel(t.Context())
	defer release()
	var hasHung atomic.Bool
	silent := &wire{reply: func(command []byte) error {
		if bytes.Contains(command, []byte("answers\x00h\x00\x00")) && !hasHung.Swap(true) { // the mark of pruning
			close(hangs)
			<-released.Done()
		}
		return nil
	}}
	c.client = callersClient(t, server(t), silent.dial)
	s := c.open()
	first := make(chan error, 1)
	go func() {
		_, err := answerOnce(t.Context(), s, "1", "first")
		first <- err
	}()
	<-hangs
	_, err := answerOnce(t.Context(), s, "2", "second")
	assert.NoError(t, err)
	release()
	assert.NoError(t, <-first)
}

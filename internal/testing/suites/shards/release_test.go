//go:build unix && releases

package shards

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/countersign/countersign/internal/testing/release"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

func init() { testStoreOfRelease = converter.testRelease }

// Release 0.13, the last that a migration shuts out, has written the store, and nobody has stopped its process. Two
// conversions finish what a killed one has begun.
func (v converter) testRelease(t *testing.T) {
	const database = "release"
	where := address(v.Routers[0].Host, database)
	released := peer.Build(t, release.Thirteenth)
	v.testShardedRelease(t, released)
	v.testWriteInTheGap(t, released, "sharded", "sharded")
	v.testWriteInTheGap(t, released, "mongo", "events")
	running, err := released.Start(t, peer.Database{Kind: "mongo", Address: v.Routers[0].URI(), Name: database}, "release")
	require.NoError(t, err)
	do(t, running, peer.Tour)
	beginWork(t, running)
	v.run(t, "migrate", where)
	before := v.run(t, "export", where)

	for _, command := range []string{"insert", "commitTransaction"} {
		v.killAfter(t, database, command)
	}
	requireWritesNothing(t, running)

	v.convertTwiceAtOnce(t, database)
	requireWritesNothing(t, running)
	v.requireSame(t, before, where)
	v.finishWork(t, database)
}

// The migration of the sharded layout is refused while an unlisted process of the release writes, and then shuts it
// out. The store loses nothing, and stays sharded.
func (v converter) testShardedRelease(t *testing.T, released peer.Program) {
	const database = "sharded_release"
	running, err := released.Start(t, peer.Database{Kind: "sharded", Address: v.Routers[0].URI(), Name: database}, "old")
	require.NoError(t, err)
	do(t, running, peer.Prepare)
	sent := do(t, running, peer.Send, "n0/first")
	var isRefused atomic.Bool
	var sending sync.WaitGroup
	sending.Go(func() {
		for n := 0; !isRefused.Load(); n++ {
			done, err := running.Do(t.Context(), peer.Send, fmt.Sprint("n", n%8, "/", n))
			if !assert.NoError(t, err) {
				return
			}
			sent = append(sent, done...)
		}
	})
	_, err = mongo.Open(t.Context(), v.Routers[0].URI(), &mongo.Options{Database: database})
	isRefused.Store(true)
	sending.Wait()
	require.ErrorContains(t, err, "stop all such processes")
	v.run(t, "migrate", address(v.Routers[0].Host, database))
	requireWritesNothing(t, running)

	s, err := mongo.Open(t.Context(), v.Routers[0].URI(), &mongo.Options{Database: database})
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	require.ElementsMatch(t, sent, do(t, peer.Worker{DB: s, Name: "new"}, peer.Publish))
	hasShardKey := bson.M{"_id": database + "." + shardedCollection + "_8", "key.p": 1}
	collections := s.Database().Client().Database("config").Collection("collections")
	require.NoError(t, collections.FindOne(t.Context(), hasShardKey).Err())
}

// An old process writes after the first of the two renamings, which the test does in place of the migration. The store
// gets that write. If it contradicts the store, nobody can open that until an operator has decided.
func (v converter) testWriteInTheGap(t *testing.T, released peer.Program, layout, collection string) {
	ctx, uri := t.Context(), v.Routers[0].URI()
	client, err := driver.Connect(options.Client().ApplyURI(uri))
	require.NoError(t, err)
	defer func() { require.NoError(t, client.Disconnect(ctx)) }()
	for _, key := range []string{"new", "known"} {
		database := client.Database("gap_" + layout + "_" + key)
		running, err := released.Start(t, peer.Database{Kind: layout, Address: uri, Name: database.Name()}, "old")
		require.NoError(t, err)
		sent := do(t, running, peer.Send, "known/before")
		name := database.Name() + "." + mongo.DefaultPrefix + collection
		rename := bson.D{{Key: "renameCollection", Value: name}, {Key: "to", Value: name + "_8"}}
		require.NoError(t, client.Database("admin").RunCommand(ctx, rename).Err())
		sent = append(sent, do(t, running, peer.Send, key+"/in_the_gap")...)

		s, err := mongo.Open(ctx, uri, &mongo.Options{Database: database.Name()})
		for _, verb := range []peer.Verb{peer.Send, peer.Work, peer.Publish, peer.Retain} {
			_, err := running.Do(ctx, verb, "new/late")
			assert.Error(t, err, verb)
		}
		if key == "known" {
			require.ErrorAs(t, err, new(*store.UnusableError))
			strays, listErr := database.ListCollectionNames(ctx, bson.M{"name": bson.M{"$regex": "_stray_"}})
			require.NoError(t, listErr)
			require.Len(t, strays, 1)
			require.ErrorContains(t, err, strays[0])
			require.NoError(t, database.Collection(strays[0]).FindOne(ctx, bson.D{}).Err())
			require.NoError(t, database.Collection(strays[0]).Drop(ctx))
			require.NoError(t, mongo.Migrate(ctx, client, &mongo.Options{Database: database.Name()}))
			continue
		}
		require.NoError(t, err)
		newer := peer.Worker{DB: s, Name: "new"}
		assert.ElementsMatch(t, sent, do(t, newer, peer.Publish))
		assert.Empty(t, do(t, newer, peer.Verify))
		require.NoError(t, s.Close())
	}
}

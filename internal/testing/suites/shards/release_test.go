//go:build unix && releases

package shards

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

func init() { testStoreOfRelease = converter.testRelease }

// The newest release has written the store, and nobody has stopped its process. Two conversions finish what a killed one has begun.
func (v converter) testRelease(t *testing.T) {
	const database = "release"
	where := address(v.Routers[0].Host, database)
	released := peer.Build(t)
	v.testShardedRelease(t, released)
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

//go:build unix

package shards

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// mostShare bounds a shard's part of the documents and writes, as a multiple of the average.
const mostShare = 1.3

// The ids are fixed, so each run puts the same records on each shard.
func (c cluster) testSpread(t *testing.T, s *mongo.Store) {
	n := sized(160, 1000)
	for _, kind := range []struct {
		name  string
		write func(ctx context.Context, i int) error
	}{
		{"messages", func(ctx context.Context, i int) error {
			return answer(ctx, s, once.Message{ID: fmt.Sprint("message-", i)})
		}},
		{"owners", func(ctx context.Context, i int) error { return commit(ctx, s, fmt.Sprint("order-", i), 0) }},
	} {
		before := c.countDocuments(t, s)
		writes := c.countWrites(t, s, func() { inParallel(t, manyCallers, n, kind.write) })
		documents := c.countDocuments(t, s)
		for i := range documents {
			documents[i] -= before[i]
		}
		t.Logf("| %d shards | %d %s | documents %v: %.2f | writes %v: %.2f |", len(c.Shards), n, kind.name, documents, largestShare(documents), writes, largestShare(writes))
		assert.LessOrEqual(t, largestShare(documents), mostShare, "documents of %s", kind.name)
		assert.LessOrEqual(t, largestShare(writes), mostShare, "writes of %s", kind.name)
	}
}

// largestShare is NaN if there is nothing, which passes no comparison.
func largestShare(byShard []int) float64 {
	sum := 0
	for _, n := range byShard {
		sum += n
	}
	return float64(slices.Max(byShard)*len(byShard)) / float64(sum)
}

// countDocuments returns the number of documents on each shard, without the orphans that a move leaves behind.
func (c cluster) countDocuments(t *testing.T, s *mongo.Store) []int {
	var stats struct {
		Shards map[string]struct {
			Count   int
			Orphans int `bson:"numOrphanDocs"`
		}
	}
	require.NoError(t, s.Database().RunCommand(t.Context(), bson.D{{Key: "collStats", Value: shardedCollection}}).Decode(&stats))
	documents := make([]int, len(c.Shards))
	for i, name := range c.Shards {
		documents[i] = stats.Shards[name].Count - stats.Shards[name].Orphans
	}
	return documents
}

// countWrites returns how many writes to the store's collection each shard commits during work. It reads the oplogs, because the
// counters of serverStatus include the cluster's writes of its sessions.
func (c cluster) countWrites(t *testing.T, s *mongo.Store, work func()) []int {
	began := make([]bson.RawValue, len(c.Sets))
	for i, set := range c.Sets {
		began[i] = set.Primary.Run("hello", 1, nil).Lookup("lastWrite", "opTime", "ts")
	}
	work()
	writes := make([]int, len(c.Sets))
	for i, set := range c.Sets {
		oplog := connect(t, set.Primary.URI()).Database("local").Collection("oplog.rs")
		cursor, err := oplog.Aggregate(t.Context(), bson.A{
			bson.M{"$match": bson.M{"ts": bson.M{"$gt": began[i]}}},
			bson.M{"$unwind": "$o.applyOps"}, // the writes of a transaction
			bson.M{"$match": bson.M{"o.applyOps.ns": s.Database().Name() + "." + shardedCollection}},
			bson.M{"$project": bson.M{"ts": 1}},
		})
		require.NoError(t, err)
		var found []bson.Raw
		require.NoError(t, cursor.All(t.Context(), &found))
		writes[i] = len(found)
	}
	return writes
}

// tolerance is for the shards' own periodic work. A command that goes to every shard adds at least 1 for each message.
const tolerance = 0.75

// countMessageOperations returns the commands that all shards get for one message of each kind.
func (c cluster) countMessageOperations(t *testing.T, s *mongo.Store, round int) map[string]float64 {
	const n = 32
	// The routers and shards learn the collection.
	inParallel(t, 4, 8, func(ctx context.Context, i int) error {
		return answer(ctx, s, once.Message{ID: fmt.Sprint("first-", i)})
	})
	operations := map[string]float64{}
	for _, kind := range []struct {
		name, ids string
		message   once.Message
	}{
		{"message", "plain-", once.Message{}},
		{"message with PublishedAt", "at-", once.Message{PublishedAt: time.Now()}},
		{"message with PublishedNow", "now-", once.Message{PublishedNow: true}},
		{"duplicate message", "plain-", once.Message{}},
	} {
		found := c.count(t, func() {
			inParallel(t, 1, n, func(ctx context.Context, i int) error {
				kind.message.ID = fmt.Sprint(kind.ids, round, "-", i)
				return answer(ctx, s, kind.message)
			})
		})
		c.report(t, kind.name, n, found)
		operations[kind.name] = float64(found.operations.total()) / n
		// A message comes to its own shard, and to the one that knows how far answers are pruned.
		assert.Less(t, float64(found.noOps)/n, 2+tolerance, "no-ops for a %s", kind.name)
	}
	return operations
}

func (c cluster) testMessageOperations(t *testing.T, s *mongo.Store, onOneShard map[string]float64) {
	// Every few minutes the cluster stores its sessions. That spoils a round, and growth shows in each.
	const rounds = 3
	least := c.countMessageOperations(t, s, 0)
	hasGrown := func(kind string) bool { return least[kind] >= onOneShard[kind]+tolerance }
	for round := 1; round < rounds && slices.ContainsFunc(slices.Collect(maps.Keys(least)), hasGrown); round++ {
		for kind, operations := range c.countMessageOperations(t, s, round) {
			least[kind] = min(least[kind], operations)
		}
	}
	for kind, operations := range least {
		assert.GreaterOrEqual(t, operations, 2.0, "%s: a read and a commit were not counted", kind)
		assert.Less(t, operations, onOneShard[kind]+tolerance, kind)
	}
}

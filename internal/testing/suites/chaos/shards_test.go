package chaos

import (
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	official "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

const (
	// quarter is a quarter of all shard keys. Each shard begins with two. The outer ones move to the third shard.
	quarter = 1 << 14

	rowsCollection = mongo.DefaultPrefix + "sharded"
)

func TestClusterOfShardsLosesNothing(t *testing.T) { inEachForm(t, failShards) }

func failShards(t *testing.T, f form) {
	layout := clusters.Layout{Shards: 2, Nodes: 1, ConfigShard: true, Settings: f.settings}
	if f.isLong() {
		layout.Nodes = 3
	}
	cluster := clusters.StartShards(t, layout)
	shardCollections(t, cluster)
	first := target{name: "first shard, which is the config server", set: cluster.Sets[0], holds: isInQuarter(1)}
	second := target{name: "second shard", set: cluster.Sets[1], holds: isInQuarter(2)}
	l := startLoad(t, f, cluster.URI(), cluster.Routers[0].URI())
	switch {
	case !f.isLong(): // the replica set has the faults of nodes
		l.runThrough(killRouter(cluster), addShard(cluster), moveQuarter(cluster, 0))
	case !*hasAllFaults:
		l.runThrough(stepDown(second), killPrimary(first), freezePrimary(second))
	default:
		l.runThrough(
			stepDown(second), addShard(cluster), moveQuarter(cluster, 0), moveQuarter(cluster, 3), killRouter(cluster),
			killPrimary(second), isolatePrimary(second), freezePrimary(second), killPrimary(first), freezePrimary(first),
		)
	}
}

func isInQuarter(number int32) func(id string) bool {
	return func(id string) bool { return shardKeyOf(id)/quarter == number }
}

func connect(t *testing.T, uri string) *official.Client {
	t.Helper()
	client, err := official.Connect(options.Client().ApplyURI(uri))
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Disconnect(t.Context()) })
	return client
}

// shardCollections creates the store, and gives the application's collection the same ranges.
func shardCollections(t *testing.T, cluster *clusters.Sharded) {
	t.Helper()
	require.NoError(t, mongo.Shard(t.Context(), connect(t, cluster.URI()), nil, nil))
	marks := mongo.DefaultDatabase + "." + marksCollection
	cluster.Routers[0].Run("shardCollection", marks, bson.M{"key": bson.M{"p": 1}})
	for i, shard := range cluster.Shards {
		from := int32(i) * 2 * quarter
		cluster.MoveRange(marks, "p", from, from+2*quarter, shard)
	}
}

// killRouter also hits a transaction between two commands, which stays open on the shards until the router is back.
func killRouter(cluster *clusters.Sharded) step {
	router := cluster.Routers[0]
	return step{"kill -9 of a router", func(l *load) string {
		return l.suffer(func(string) bool { return true }, fault{strike: router.Crash, mend: router.Start})
	}}
}

func addShard(cluster *clusters.Sharded) step {
	return step{"a third shard joins", func(l *load) string {
		return l.alongside(func() { cluster.AddShardOf(1) })
	}}
}

func moveQuarter(cluster *clusters.Sharded, number int32) step {
	return step{"a quarter of the chunks moves to the third shard", func(l *load) string {
		report := l.alongside(func() {
			for _, collection := range []string{rowsCollection, marksCollection} {
				cluster.MoveRange(mongo.DefaultDatabase+"."+collection, "p", number*quarter, (number+1)*quarter, cluster.Shards[2])
			}
		})
		rows := connect(l.t, cluster.Sets[2].URI()).Database(mongo.DefaultDatabase).Collection(rowsCollection)
		moved, err := rows.CountDocuments(l.t.Context(), bson.M{"p": bson.M{"$gte": number * quarter, "$lt": (number + 1) * quarter}})
		require.NoError(l.t, err)
		require.Positive(l.t, moved)
		return fmt.Sprintf("%d documents, %s", moved, report)
	}}
}

// alongside makes a change that interrupts nothing, and checks that messages were handled during it.
func (l *load) alongside(change func()) (report string) {
	l.t.Helper()
	began := time.Now()
	before := l.deliveries.Load()
	acknowledged := l.progressSoFar()[messages]
	change()
	require.Greater(l.t, l.deliveries.Load(), before, "the load has stood still")
	report = fmt.Sprintf("took %v, %d messages meanwhile", rounded(time.Since(began)), l.progressSoFar()[messages]-acknowledged)
	l.awaitEveryKind()
	return report
}

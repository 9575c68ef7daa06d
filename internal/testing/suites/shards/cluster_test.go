//go:build unix

package shards

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	mongodriver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

const (
	manyCallers       = 16
	shardedCollection = mongo.DefaultPrefix + "sharded"
)

// sized chooses between the sizes of make test-clusters and of a thorough run.
func sized(quick, thorough int) int {
	if tier.IsThorough() {
		return thorough
	}
	return quick
}

// A cluster has a dedicated config server, so its shards do little but what the tests ask for.
type cluster struct{ *clusters.Sharded }

// The tests share a cluster that grows, and each has a database of its own. Those that read
// counters run one after another, because a server has only one set of them.
func TestClusterShards(t *testing.T) {
	c := cluster{clusters.StartShards(t, clusters.Layout{Shards: 1})}
	onOneShard := c.countMessageOperations(t, c.newStore(t, "first"), 0)
	sizes := []int{2}
	if tier.IsThorough() {
		sizes = []int{1, 2, 4}
	}
	for _, size := range sizes {
		for len(c.Shards) < size {
			c.AddShard()
		}
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			s := c.newStore(t, "counts")
			t.Run("operations for a message don't grow", func(t *testing.T) { c.testMessageOperations(t, s, onOneShard) })
			t.Run("records are spread", func(t *testing.T) { c.testSpread(t, s) })
			t.Run("commits stay on one shard", c.testCommits)
			t.Run("flows stay on one shard", c.testFlows)
			t.Run("named limits hold over all shards", c.testLimits)
			t.Run("documents of users", func(t *testing.T) { c.testUsersDocuments(t, s) })
			t.Run("queries examine what they return", c.testExamined)
			if tier.IsThorough() {
				t.Run("other operations", func(t *testing.T) { c.reportOthers(t, c.newStore(t, "others")) })
			}
		})
	}
	t.Run("outdated trigger", c.testOutdatedTrigger)
	t.Run("new collection", c.testNewCollection)
	t.Run("dead router", c.testDeadRouter)
	t.Run("restore", c.testRestore)
	t.Run("restore of a large store", c.testLargeRestore)
	t.Run("conversion", c.testConversion)
	t.Run("arbiter", c.testArbiter)
}

// name makes the name of a database unique among the sizes of the cluster.
func (c cluster) name(database string) string { return fmt.Sprint(database, "_", len(c.Shards)) }

func connect(t *testing.T, uri string) *mongodriver.Client {
	t.Helper()
	client, err := mongodriver.Connect(options.Client().ApplyURI(uri).SetMonitor(mongo.Monitor(nil)))
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, client.Disconnect(context.Background())) })
	return client
}

func open(t *testing.T, uri, database string) *mongo.Store {
	t.Helper()
	s, err := mongo.Open(t.Context(), uri, &mongo.Options{Database: database, BusyTimeout: processes.Patience})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, s.Close()) })
	return s
}

// shard converts or creates a store, and opens it behind both routers.
func (c cluster) shard(t *testing.T, database string) *mongo.Store {
	t.Helper()
	require.NoError(t, mongo.Shard(t.Context(), connect(t, c.URI()), &mongo.Options{Database: database}, nil))
	return open(t, c.URI(), database)
}

func (c cluster) newStore(t *testing.T, database string) *mongo.Store {
	t.Helper()
	return c.shard(t, c.name(database))
}

// inParallel divides the calls from 0 to n-1 among callers, and ends the test after an error.
func inParallel(t *testing.T, callers, n int, call func(ctx context.Context, i int) error) {
	t.Helper()
	errs := make([]error, callers)
	var running sync.WaitGroup
	for caller := range callers {
		running.Go(func() {
			for i := caller; i < n && errs[caller] == nil; i += callers {
				errs[caller] = call(t.Context(), i)
			}
		})
	}
	running.Wait()
	for _, err := range errs {
		require.NoError(t, err)
	}
}

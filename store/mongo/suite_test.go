package mongo_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/storetest"
)

// databasesOn returns the databases of a server that ends with the test.
func databasesOn(t *testing.T, uri string) *databases {
	t.Helper()
	return &databases{uri: uri, client: callersClient(t, uri)}
}

// The layout changes where every row is stored, so it gets the whole suite.
func TestConformanceInTheShardedLayout(t *testing.T) {
	tier.Thorough(t)
	server := serverDatabases(t)
	d := databasesOn(t, server.uri)
	d.isSharded = true
	t.Cleanup(func() {
		server.mu.Lock()
		defer server.mu.Unlock()
		server.all = append(server.all, d.all...) // to be dropped
	})
	h := harness(d)
	h.Rounds = 3
	storetest.Run(t, h)
}

// Further nodes change when a commit is visible and durable, and what a crash does.
func TestClusterSuiteOnThreeNodes(t *testing.T) {
	tier.Thorough(t)
	set := clusters.StartReplicaSet(t)
	h := harness(databasesOn(t, set.URI()))
	h.Rounds = 2
	h.Kill = func(context.Context, storetest.Backend) error {
		primary := set.AwaitHealthy()
		primary.Crash()
		set.ElectOther(primary)
		primary.Start()
		return nil
	}
	backendtest.RunCases(t, h, backendtest.RandomTransactions, "transactions", "once", "kill")
}

// Real shards add routers and commits across shards to what [TestConformanceInTheShardedLayout] tests on one node.
func TestClusterSuiteOnTwoShards(t *testing.T) {
	tier.Thorough(t)
	cluster := clusters.StartSharded(t)
	d := databasesOn(t, cluster.URI())
	d.isSharded = true
	h := harness(d)
	h.Rounds = 2
	h.Kill = func(context.Context, storetest.Backend) error {
		for _, node := range append(cluster.Routers[:], cluster.Sets[1].Primary) { // a single node elects itself
			node.Crash()
			node.Start()
		}
		return nil
	}
	backendtest.RunCases(t, h, "random", "concurrency", "transactions", "once", "kill")
}

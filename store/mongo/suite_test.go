package mongo_test

import (
	"cmp"
	"context"
	"testing"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/storetest"
)

// databasesOn returns the databases of a server that ends with the test.
func databasesOn(t *testing.T, uri string) *databases {
	t.Helper()
	return &databases{uri: uri, client: callersClient(t, uri)}
}

// clusterRounds is the number of rounds that make test gives to one node, but only under make thorough.
func clusterRounds() int { return cmp.Or(backendtest.Limit(1), 10) }

// These tests run a part of the suite, and under make thorough all of it.

func TestConformanceInTheShardedLayout(t *testing.T) {
	backendtest.SkipRareMode(t)
	server := serverDatabases(t)
	d := databasesOn(t, server.uri)
	d.isSharded = true
	t.Cleanup(func() {
		server.mu.Lock()
		defer server.mu.Unlock()
		server.all = append(server.all, d.all...) // to be dropped
	})
	h := harness(d)
	h.Rounds = backendtest.Limit(3)
	backendtest.RunMode(t, h, "random", "once", "transactions",
		"flows/each_kind_of_step_is_made_and_undone_once", "flows/each_queue_has_its_own_flows", "flows/concurrent_flows_end_whole_or_undone",
		"evidence/dead_letters_are_erased_and_expire", "evidence/provisional_letters_end_with_their_failure", "evidence/failed_attempts_count_until_the_answer",
		"evidence/marked_letter_has_one_taker", "evidence/letter_that_was_handled_later_is_no_problem")
}

func TestClusterSuiteOnThreeNodes(t *testing.T) {
	set := clusters.StartReplicaSet(t)
	h := harness(databasesOn(t, set.URI()))
	h.Rounds = clusterRounds()
	h.Kill = func(context.Context, storetest.Backend) error {
		primary := set.AwaitHealthy()
		primary.Crash()
		set.ElectOther(primary)
		primary.Start()
		return nil
	}
	backendtest.RunMode(t, h, backendtest.RandomTransactions)
}

func TestClusterSuiteOnTwoShards(t *testing.T) {
	cluster := clusters.StartSharded(t)
	d := databasesOn(t, cluster.URI())
	d.isSharded = true
	h := harness(d)
	h.Rounds = clusterRounds()
	h.Kill = func(context.Context, storetest.Backend) error {
		for _, node := range append(cluster.Routers[:], cluster.Sets[1].Primary) { // a single node elects itself
			node.Crash()
			node.Start()
		}
		return nil
	}
	backendtest.RunMode(t, h, "random")
}

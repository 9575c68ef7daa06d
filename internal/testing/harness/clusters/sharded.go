package clusters

import (
	"fmt"
	"net/url"
	"testing"

	"go.mongodb.org/mongo-driver/v2/bson"
)

// A Layout says which nodes a sharded cluster has, besides its two routers.
type Layout struct {
	Shards int
	// Nodes is the size of each shard's replica set. Zero means one.
	Nodes int
	// ConfigShard makes the first shard the config server too. That saves a process, and adds the
	// cluster's own work to that shard's counters. Otherwise the config server is one further node.
	ConfigShard bool
	Settings
}

// Sharded is a MongoDB cluster behind two routers. Its balancer is off, so chunks move only when
// a test moves them.
type Sharded struct {
	Routers [2]MongoNode
	Shards  []string     // their names
	Sets    []ReplicaSet // their nodes, in the same order

	t      testing.TB
	layout Layout
}

// StartSharded starts the smallest cluster with two shards.
func StartSharded(t testing.TB) *Sharded {
	t.Helper()
	return StartShards(t, Layout{Shards: 2, ConfigShard: true})
}

// StartShards returns when the routers take requests.
func StartShards(t testing.TB, layout Layout) *Sharded {
	t.Helper()
	layout.Nodes = max(layout.Nodes, 1)
	cluster := &Sharded{t: t, layout: layout}
	configNodes := 1
	if layout.ConfigShard {
		configNodes = layout.Nodes
	}
	config := startReplicaSet(t, "first", "configsvr", configNodes, layout.Settings)
	for i := range cluster.Routers {
		cluster.Routers[i] = startMongoNode(t, "mongos", url.Values{"config": {config.seeds()}})
	}
	cluster.setUp("balancerStop", 1)
	if layout.ConfigShard {
		cluster.Routers[0].Run("transitionFromDedicatedConfigServer", 1, nil)
		cluster.Shards = []string{"config"}
		cluster.Sets = []ReplicaSet{config}
	}
	for len(cluster.Shards) < layout.Shards {
		cluster.AddShard()
	}
	return cluster
}

// setUp repeats an idempotent command until it succeeds. A node that has just started takes connections before it knows its peers.
func (s *Sharded) setUp(command string, value any) {
	s.t.Helper()
	Await(s.t, command, func() bool {
		_, err := s.Routers[0].try(command, value, nil)
		if err != nil {
			s.t.Log(command+":", err)
		}
		return err == nil
	})
}

// URI names both routers.
func (s *Sharded) URI() string { return "mongodb://" + hostsOf(s.Routers[:]) + "/" }

// AddShard starts another shard, lets it join, and returns its name. It has no chunks yet.
func (s *Sharded) AddShard() string {
	s.t.Helper()
	return s.AddShardOf(s.layout.Nodes)
}

// AddShardOf is AddShard with another number of nodes than the layout has.
func (s *Sharded) AddShardOf(nodes int) string {
	s.t.Helper()
	name := fmt.Sprintf("shard%d", len(s.Shards))
	set := startReplicaSet(s.t, name, "shardsvr", nodes, s.layout.Settings)
	s.setUp("addShard", set.seeds())
	s.Shards = append(s.Shards, name)
	s.Sets = append(s.Sets, set)
	return name
}

// MoveRange moves the documents of a collection whose shard key is at least from and less than to.
// The namespace is "database.collection", and field is the whole shard key. The range must lie in
// one chunk. The donor keeps its copies as orphans for 15 minutes, and can't take the range back
// until then. A move that fails, as it can under load, is tried again.
func (s *Sharded) MoveRange(namespace, field string, from, to int32, shard string) {
	s.t.Helper()
	// A large range takes longer than one command waits. The same command then joins the move that is under way.
	awaitWithin(s.t, 10*patience, "a range to move", func() bool {
		_, err := s.Routers[0].try("moveRange", namespace, bson.M{"min": bson.M{field: from}, "max": bson.M{field: to}, "toShard": shard})
		if err != nil {
			s.t.Log("moveRange:", err)
		}
		return err == nil
	})
}

package clusters

import (
	"context"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// A MongoNode is one mongod or mongos.
type MongoNode struct {
	Node
	admin *mongo.Database
	// member is the address under which clients and other nodes know it: Host, or that of its proxy.
	member string
}

func startMongoNode(t testing.TB, program string, query url.Values) MongoNode {
	t.Helper()
	n := MongoNode{Node: startNode(t, program, query)}
	client, err := mongo.Connect(options.Client().ApplyURI(n.URI()))
	require.NoError(t, err)
	// The test's context has ended by then, so the client does not wait for a crashed node.
	t.Cleanup(func() { _ = client.Disconnect(t.Context()) })
	n.admin = client.Database("admin")
	n.member = n.Host
	return n
}

// URI names only this node.
func (n MongoNode) URI() string { return "mongodb://" + n.Host + "/?directConnection=true" }

// Run runs a command on the database admin, and returns the reply.
func (n MongoNode) Run(command string, value any, arguments bson.M) bson.Raw {
	n.t.Helper()
	reply, err := n.try(command, value, arguments)
	require.NoError(n.t, err, command)
	return reply
}

func (n MongoNode) try(command string, value any, arguments bson.M) (bson.Raw, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	document := bson.D{{Key: command, Value: value}}
	for name, argument := range arguments {
		document = append(document, bson.E{Key: name, Value: argument})
	}
	return n.admin.RunCommand(ctx, document).Raw()
}

// has reports whether a flag is set in the node's reply to hello.
func (n MongoNode) has(flag string) bool {
	reply, err := n.try("hello", 1, nil)
	if err != nil {
		return false
	}
	isSet, _ := reply.Lookup(flag).BooleanOK()
	return isSet
}

// IsPrimary reports whether the node takes itself for the primary.
func (n MongoNode) IsPrimary() bool { return n.has("isWritablePrimary") }

// elect makes the first of the nodes that can win an election the primary, unless one of them is.
func elect(t testing.TB, nodes ...MongoNode) {
	t.Helper()
	Await(t, "a primary", func() bool {
		if slices.ContainsFunc(nodes, MongoNode.IsPrimary) {
			return true
		}
		for _, n := range nodes {
			if _, err := n.try("replSetStepUp", 1, nil); err == nil {
				return n.IsPrimary()
			}
		}
		return false
	})
}

// Settings are those of a replica set.
type Settings struct {
	// DefaultTimeouts leaves elections and the lifetime of transactions as MongoDB has them. Without
	// it, the nodes call no election by themselves, so a slow machine causes no failover, and a
	// transaction lives for ten seconds.
	DefaultTimeouts bool
	// Proxies puts a proxy before each node, which [ReplicaSet.Isolate] needs.
	Proxies bool
}

// A ReplicaSet is a MongoDB primary with its secondaries. The fields keep their nodes after a failover.
type ReplicaSet struct {
	Primary     MongoNode
	Secondaries []MongoNode
	name, role  string
	network     *network // nil without proxies
}

// StartReplicaSet starts three nodes.
func StartReplicaSet(t testing.TB) ReplicaSet {
	t.Helper()
	return StartReplicaSetWith(t, Settings{})
}

// StartReplicaSetWith starts three nodes with other settings.
func StartReplicaSetWith(t testing.TB, settings Settings) ReplicaSet {
	t.Helper()
	return startReplicaSet(t, "three", "", 3, settings)
}

func startReplicaSet(t testing.TB, name, role string, size int, settings Settings) ReplicaSet {
	t.Helper()
	set := ReplicaSet{name: name, role: role}
	if settings.Proxies {
		set.network = newNetwork(t)
	}
	query := url.Values{"set": {name}, "role": {role}}
	timeouts := bson.M{"electionTimeoutMillis": patience.Milliseconds(), "heartbeatIntervalMillis": 500, "catchUpTimeoutMillis": 500}
	if settings.DefaultTimeouts {
		query.Set("timeouts", "default")
		timeouts = bson.M{}
	}
	var nodes []MongoNode
	var members bson.A
	for id := range size {
		n := startMongoNode(t, "mongod", query)
		if settings.Proxies {
			n.member = set.network.addProxy(t, n.Host)
		}
		nodes = append(nodes, n)
		members = append(members, bson.M{"_id": id, "host": n.member})
	}
	set.Primary = nodes[0]
	set.Secondaries = nodes[1:]
	set.Primary.Run("replSetInitiate", bson.M{"_id": name, "configsvr": role == "configsvr", "members": members, "settings": timeouts}, nil)
	for _, n := range set.Secondaries {
		Await(t, "a secondary", func() bool { return n.has("secondary") || n.IsPrimary() })
	}
	elect(t, set.Primary)
	return set
}

// AddArbiter starts a member that votes and has no data. Behind a router, the cluster needs a default write concern for that.
func (r ReplicaSet) AddArbiter() {
	t := r.Primary.t
	t.Helper()
	arbiter := startMongoNode(t, "mongod", url.Values{"set": {r.name}, "role": {r.role}})
	var current struct {
		Config bson.D `bson:"config"`
	}
	require.NoError(t, bson.Unmarshal(r.Primary.Run("replSetGetConfig", 1, nil), &current))
	for i, e := range current.Config {
		switch e.Key {
		case "version":
			current.Config[i].Value = e.Value.(int32) + 1
		case "members":
			members := e.Value.(bson.A)
			members = append(members, bson.M{"_id": len(members), "host": arbiter.member, "arbiterOnly": true})
			current.Config[i].Value = members
		}
	}
	r.Primary.Run("replSetReconfig", current.Config, bson.M{"force": true}) // else a shard refuses to change its implicit write concern
	Await(t, "an arbiter", func() bool { return arbiter.has("arbiterOnly") })
}

// Nodes returns the first primary and its secondaries.
func (r ReplicaSet) Nodes() []MongoNode { return append([]MongoNode{r.Primary}, r.Secondaries...) }

// URI names all nodes.
func (r ReplicaSet) URI() string { return "mongodb://" + hostsOf(r.Nodes()) + "/?replicaSet=" + r.name }

// seeds names the set as addShard and mongos want it.
func (r ReplicaSet) seeds() string { return r.name + "/" + hostsOf(r.Nodes()) }

func hostsOf(nodes []MongoNode) string {
	var hosts []string
	for _, n := range nodes {
		hosts = append(hosts, n.member)
	}
	return strings.Join(hosts, ",")
}

// Cut ends the replication. The primary still takes writes, and no majority gets them.
func (r ReplicaSet) Cut() { r.setReplicationFailPoint("alwaysOn") }

// FailOver crashes the primary, and returns when a secondary takes writes. What was written since
// Cut is lost.
func (r ReplicaSet) FailOver() {
	r.Primary.Crash()
	r.setReplicationFailPoint("off")
	elect(r.Primary.t, r.Secondaries...)
}

func (r ReplicaSet) setReplicationFailPoint(mode string) {
	for _, n := range r.Secondaries {
		n.Run("configureFailPoint", "stopReplProducer", bson.M{"mode": mode})
	}
}

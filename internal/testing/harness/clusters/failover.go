package clusters

import (
	"slices"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// AwaitHealthy returns the primary, once all nodes follow it and have all its writes. No node may be frozen.
func (r ReplicaSet) AwaitHealthy() (primary MongoNode) {
	t := r.Primary.t
	t.Helper()
	nodes := r.Nodes()
	note := bson.M{"data": bson.M{"test": 1}, "writeConcern": bson.M{"w": len(nodes), "wtimeout": 2000}}
	Await(t, "a primary that all nodes follow", func() bool {
		followers := 0
		for _, n := range nodes {
			if n.has("secondary") {
				followers++
			} else {
				primary = n
			}
		}
		if followers != len(nodes)-1 {
			return false
		}
		_, err := primary.try("appendOplogNote", 1, note)
		return err == nil
	})
	return primary
}

// StepDown makes the primary hand over to a secondary, as for maintenance.
func (n MongoNode) StepDown() {
	n.t.Helper()
	Await(n.t, "a step-down", func() bool {
		_, err := n.try("replSetStepDown", 5, bson.M{"secondaryCatchUpPeriodSecs": 4})
		return err == nil || !n.IsPrimary()
	})
}

// Isolate holds up all traffic between a node and the others of its set, until Rejoin. Clients,
// routers and other shards still reach it.
func (r ReplicaSet) Isolate(n MongoNode) {
	require.NotNil(n.t, r.network, "the set has no proxies")
	r.network.isolate(n.Host)
}

// Rejoin ends Isolate and Replace. What was held up arrives.
func (r ReplicaSet) Rejoin() { r.network.rejoin() }

// Replace makes another node the primary at once, and sends nothing to the old one. It is for a
// primary that has crashed, is frozen or is isolated, and needs proxies. The old one stays cut off
// from the others until Rejoin.
func (r ReplicaSet) Replace(old MongoNode) {
	old.t.Helper()
	require.NotNil(old.t, r.network, "the set has no proxies")
	// A secondary would wait half a minute for its source before it turned to another one.
	r.network.refuse(old.Host)
	r.ElectOther(old)
}

// ElectOther returns when another node than old is the primary.
func (r ReplicaSet) ElectOther(old MongoNode) {
	old.t.Helper()
	elect(old.t, slices.DeleteFunc(r.Nodes(), func(n MongoNode) bool { return n.Host == old.Host })...)
}

package brokerrun

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/serverenv"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/require"
)

// A fault is one part of a drill.
type fault struct {
	name   string
	happen func(r *run, t *testing.T)
}

const (
	// outageTime outlasts the library's timeouts, and JetStream's AckWait of 30 seconds.
	outageTime = max(ack.DefaultLease, relay.DefaultLease, relay.DefaultTimeout) + 5*time.Second
	// freezeTime also outlasts the session of a Kafka client, which is 45 seconds.
	freezeTime = outageTime + 15*time.Second
)

// redeploy replaces one process after the other.
func (r *run) redeploy(t *testing.T) {
	r.duringTraffic(t, func() {
		for _, p := range slices.Backward(r.service.all()) {
			p.stop(t)
			p.start(t)
		}
	})
}

// killWorker kills a worker that is busy. The other one must take over its messages.
func (r *run) killWorker(t *testing.T) {
	r.duringTraffic(t, func() {
		pid, err := r.books.findLatestWriter(t.Context())
		require.NoError(t, err)
		busy := slices.IndexFunc(r.service.workers, func(p *process) bool { return p.cmd.Process.Pid == pid })
		require.GreaterOrEqual(t, busy, 0, "a process that is no worker has handled a message")
		worker := r.service.workers[busy]
		worker.kill()
		r.awaitResumed(t, "without the worker")
		worker.start(t)
	})
}

func (r *run) killService(t *testing.T) {
	r.duringTraffic(t, func() {
		for _, p := range r.service.all() {
			p.kill()
		}
		for _, p := range r.service.all() {
			p.start(t)
		}
	})
}

func (r *run) restartBroker(t *testing.T) { r.restart(t, r.nodes[0]) }

func (r *run) restartDatabase(t *testing.T) { r.restart(t, r.database) }

func (r *run) restart(t *testing.T, node serverenv.Node) {
	t.Helper()
	r.duringTraffic(t, func() {
		node.Kill(t)
		time.Sleep(outageTime)
		node.Start(t)
	})
}

func (r *run) freezeBroker(t *testing.T) {
	r.duringTraffic(t, func() {
		r.nodes[0].Freeze(t)
		time.Sleep(freezeTime)
		r.nodes[0].Thaw(t)
	})
}

// killLeader requires that work resumes on the two other nodes, before the leader returns.
func (r *run) killLeader(t *testing.T) {
	leader := r.connectToLeader(t)
	r.duringTraffic(t, func() {
		leader.Kill(t)
		r.awaitResumed(t, "without the leader")
		leader.Start(t)
		r.awaitLeader(t)
	})
}

// freezeLeader is like killLeader, but the leader returns with its old state, and with the requests that it was sent.
func (r *run) freezeLeader(t *testing.T) {
	leader := r.connectToLeader(t)
	r.duringTraffic(t, func() {
		leader.Freeze(t)
		timeoutsPassed := time.After(freezeTime)
		r.awaitResumed(t, "without the leader")
		<-timeoutsPassed
		leader.Thaw(t)
		r.awaitLeader(t)
	})
}

// connectToLeader restarts the workers, so that the first one is connected to the leader and the second one is not. So
// one of them loses its connection with the leader, and the other sees the election through a node that stays.
func (r *run) connectToLeader(t *testing.T) serverenv.Node {
	t.Helper()
	leader := r.awaitLeader(t)
	hosts := Hosts(r.nodes)
	for i, worker := range r.service.workers {
		first := (leader + i) % len(hosts)
		worker.stop(t)
		worker.hosts = slices.Concat(hosts[first:], hosts[:first])
		worker.start(t)
	}
	return r.nodes[leader]
}

// awaitLeader waits until all replicas are there, and returns the index of the leader's node.
func (r *run) awaitLeader(t *testing.T) int {
	t.Helper()
	var host string
	r.awaitSuccess(t, func(ctx context.Context) (err error) {
		host, err = r.destinations.Leader(ctx)
		return err
	})
	require.Contains(t, Hosts(r.nodes), host)
	return slices.Index(Hosts(r.nodes), host)
}

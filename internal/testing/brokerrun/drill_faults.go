package brokerrun

import (
	"context"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/serverenv"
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
	// longOutageTime outlasts the wait of a line for a failing message that the broker has taken back. That message
	// leaves its consumer after 15 seconds, with a delay of 16, and is overdue 30 seconds later.
	longOutageTime = 2 * outageTime
	// resumeTime is how soon after the database's outage its consumers must go on. They promise ten seconds. With a delay
	// that doubles from a second, the next try would come 28 seconds after that outage.
	resumeTime = 18 * time.Second
	// stalledRequests is the length of the line behind a message that keeps failing.
	stalledRequests = 4
)

// redeploy replaces one process after the other, with one that gives failing messages up soon.
func (r *run) redeploy(t *testing.T) {
	r.duringTraffic(t, func() {
		for _, p := range slices.Backward(r.service.all()) {
			p.stop(t)
			p.attemptLimit = lowAttemptLimit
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

// restartBroker also has a key whose first message keeps failing. So the consumers hold the later messages of that key
// when they lose the broker, and must keep their order. Only one worker runs, so that all come back to the same process.
func (r *run) restartBroker(t *testing.T) {
	spare := r.service.workers[1]
	spare.stop(t)
	unlock := r.books.lock(t)
	defer unlock()
	var line []message
	for request := range stalledRequests {
		line = append(line, pairOf("stalled", request)...)
	}
	line[0].FailsAtLock = true
	r.duringTraffic(t, func() {
		r.sendAndAwaitCount(t, line, countFailures)
		r.killForOutage(t, r.nodes[0])
		unlock() // another failure would make the message's delay outlast the outage
		time.Sleep(longOutageTime - outageTime)
		r.nodes[0].Start(t)
	})
	spare.start(t)
}

// restartDatabase also has a message without a key in the handlers. No line keeps such a message in its consumer, so it
// goes back to the broker again and again, and its delay decides when the work resumes.
func (r *run) restartDatabase(t *testing.T) {
	unlock := r.books.lock(t)
	defer unlock()
	r.duringTraffic(t, func() {
		keyless := []message{{order: order{WaitsAtLock: true}}}
		r.sendAndAwaitCount(t, keyless, countWaiters)
		r.killForOutage(t, r.database)
		r.database.Start(t)
		restarted := time.Now()
		r.awaitHandled(t, keyless)
		require.Less(t, time.Since(restarted), resumeTime, "the consumers have resumed late")
	})
}

// sendAndAwaitCount sends messages, and waits until a query counts as many as there are consumers.
func (r *run) sendAndAwaitCount(t *testing.T, sent []message, query string) {
	t.Helper()
	require.NoError(t, r.send(t.Context(), sent...))
	r.books.add(sent...)
	r.await(t, func(ctx context.Context) (int, error) {
		count, err := r.books.count(ctx, query)
		return max(len(consumers)-count, 0), err
	})
}

// killForOutage kills a node, and returns after [outageTime]. Work stands still meanwhile, which must raise the alarm.
func (r *run) killForOutage(t *testing.T, node serverenv.Node) {
	t.Helper()
	node.Kill(t)
	outageEnd := time.After(outageTime)
	r.awaitEarlyAlarm(t, http.StatusServiceUnavailable)
	<-outageEnd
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

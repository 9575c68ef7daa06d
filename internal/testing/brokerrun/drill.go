package brokerrun

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/require"
)

// The consumers of a [Drill]. Each gets every message, so one run tests both ways to set a broker up.
const (
	// Shipping has the setting that keeps the order of a key across processes, and a dead-letter destination at the
	// broker.
	Shipping = "shipping"
	// Billing has the broker's defaults, and keeps its dead letters in the store.
	Billing = "billing"
)

var consumers = []string{Shipping, Billing}

// A Drill connects [RunDrill] to one kind of broker.
type Drill struct {
	// Server is the broker's name for [serverenv.StartNodes].
	Server string
	// OrdersByDefault says that the manual promises the order of a key for [Billing] too.
	OrdersByDefault bool
	// Create makes the destinations of both consumers, with a replica on each node.
	Create func(t *testing.T, nodes []serverenv.Node) Destinations
	// Connect runs in each process of the service, whatever its role. A client that uses one node at a time must try
	// the hosts in their order.
	Connect func(t *testing.T, hosts []string) Clients
}

// Destinations tell what the broker knows. The drill calls a function again after an error.
type Destinations struct {
	// Leader returns the host of the leader of the destination of [Shipping]. It fails while a replica is missing.
	Leader func(ctx context.Context) (host string, err error)
	// Backlog counts the messages that a consumer has not acknowledged.
	Backlog func(ctx context.Context) (int, error)
	// DeadLetters counts the messages in the dead-letter destination of [Shipping]. It is nil if the broker has no
	// policy for that.
	DeadLetters func(ctx context.Context) (int, error)
}

// Clients are what one process of the service has of the broker.
type Clients struct {
	// Publisher sends all kinds to one destination.
	Publisher relay.Publisher
	// WithSource calls consume with the source of [Shipping] or [Billing]. It runs inside Service.Add.
	WithSource func(ctx context.Context, consumer string, consume func(ack.Source) error) error
}

// RunDrill runs the service of docs/guides/brokers.md through faults: one web process and two workers, on a Postgres
// and a broker of their own. It does so on one node and on three. The library and the clients keep their default
// timeouts, so a run takes minutes, most of them waiting.
//
// Each fault is a subtest, and happens during traffic. Afterwards the work must resume without help, and the [books]
// must show each message once for each consumer, in order where the manual promises that.
//
// Each key has two kinds of messages, and two consumers get every message. One has the setting that keeps a key's
// order, and on RabbitMQ a dead-letter exchange. The other has the broker's defaults. The faults are:
//
//   - On one node: SIGKILL of all processes, a long outage of the broker while one message keeps failing, a freeze of
//     the broker, an outage of the database, and SIGTERM.
//   - On three nodes: SIGKILL of a worker, a kill and a freeze of the leader, an outage of the database, and SIGTERM.
//
// After the database's outage, the work must resume within 18 seconds. Alerts with a limit of ten seconds must be red
// during the outages. At the end, the drill sends messages that always fail or are too large, and requires an alarm for
// each.
//
// The processes run the calling test again, so it must do nothing else.
func RunDrill(t *testing.T, d Drill) {
	t.Helper()
	if role := os.Getenv(roleVariable); role != "" {
		runService(t, d, role)
		return
	}
	test := t.Name()
	t.Run("one node", func(t *testing.T) {
		t.Parallel()
		startRun(t, d, test, 1).meet(t,
			fault{"SIGKILL of all processes", (*run).killService},
			fault{"restart of the broker", (*run).restartBroker},
			fault{"freeze of the broker", (*run).freezeBroker},
			fault{"outage of the database", (*run).restartDatabase},
			fault{"SIGTERM of each process", (*run).redeploy},
		)
	})
	t.Run("three nodes", func(t *testing.T) {
		t.Parallel()
		startRun(t, d, test, 3).meet(t,
			fault{"SIGKILL of a worker", (*run).killWorker},
			fault{"kill of the leader", (*run).killLeader},
			fault{"freeze of the leader", (*run).freezeLeader},
			fault{"outage of the database", (*run).restartDatabase},
			fault{"SIGTERM of each process", (*run).redeploy},
		)
	})
}

// A run is one service with its servers.
type run struct {
	drill        Drill
	database     serverenv.Node
	nodes        []serverenv.Node
	destinations Destinations
	service      *service
	books        *books
	alerts       alerts // the latest answer that a part has waited for
}

func startRun(t *testing.T, d Drill, test string, nodeCount int) *run {
	t.Helper()
	r := &run{drill: d}
	r.database = serverenv.StartNodes(t, "postgres", 1)[0]
	r.nodes = serverenv.StartNodes(t, d.Server, nodeCount)
	r.destinations = d.Create(t, r.nodes)
	dsn := "postgres://postgres@" + r.database.Host + "/postgres?sslmode=disable&pool_max_conns=20"
	r.books = openBooks(t, dsn)
	r.service = startService(t, test, dsn, Hosts(r.nodes))
	r.awaitLeader(t)
	return r
}

// Hosts returns the hosts of the nodes.
func Hosts(nodes []serverenv.Node) []string {
	var hosts []string
	for _, node := range nodes {
		hosts = append(hosts, node.Host)
	}
	return hosts
}

// meet goes through the faults, and then through the bad messages. Those come last, because their alarms stay, and they
// need [run.redeploy] before them. It stops at the first failure, which would spoil the books of the later parts.
func (r *run) meet(t *testing.T, faults ...fault) {
	t.Helper()
	part := func(name string, test func(t *testing.T)) {
		hasPassed := t.Run(name, func(t *testing.T) {
			test(t)
			r.checkBooks(t)
		})
		if !hasPassed {
			t.FailNow()
		}
	}
	for _, f := range faults {
		part(f.name, func(t *testing.T) { f.happen(r, t) })
	}
	part("no alarm so far", r.checkNoAlarm)
	if r.destinations.DeadLetters != nil {
		part("failing message goes to the broker's dead letters", r.failIntoBroker)
	}
	part("failing message goes to the store's dead letters", r.failIntoStore)
	part("message is too large for the broker", r.sendTooLarge)
	part("broker has all acknowledgments", func(t *testing.T) {
		r.await(t, r.destinations.Backlog)
		r.service.stop(t)
	})
}

// checkBooks waits until all messages are handled, and compares what was handled with what was sent.
func (r *run) checkBooks(t *testing.T) {
	t.Helper()
	r.awaitHandled(t, r.books.sentSoFar())
	r.books.check(t, Shipping, true)
	r.books.check(t, Billing, r.drill.OrdersByDefault)
}

// awaitHandled waits until both consumers have handled the messages.
func (r *run) awaitHandled(t *testing.T, sent []message) {
	t.Helper()
	var missing []entry
	defer func() {
		if t.Failed() {
			t.Logf("the first messages that are not handled: %v", missing[:min(len(missing), 20)])
		}
	}()
	r.await(t, func(ctx context.Context) (_ int, err error) {
		missing, err = r.books.findMissing(ctx, sent)
		return len(missing), err
	})
}

// await waits until left returns 0. It ends the test if that number stops changing, or if a process ends by itself.
func (r *run) await(t *testing.T, left func(ctx context.Context) (int, error)) {
	t.Helper()
	awaitNothingLeft(t, func() (int, error) {
		require.NoError(t, r.service.checkRunning())
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		return left(ctx)
	})
	if t.Failed() {
		t.FailNow()
	}
}

// awaitSuccess waits until try returns nil.
func (r *run) awaitSuccess(t *testing.T, try func(ctx context.Context) error) {
	t.Helper()
	r.await(t, func(ctx context.Context) (int, error) { return 0, try(ctx) })
}

package servers

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"sync"
)

// A launcher is an HTTP server that runs the nodes of clusters for tests. The nodes are
// children of this program, so they also end after a test that hangs or crashes.
//
//	POST /postgres?primary=DSN     starts a standby of DSN, or without it a primary
//	POST /mongod?set=NAME&role=R   starts a member of a replica set, not yet initiated;
//	                               R is configsvr, shardsvr or empty; with
//	                               timeouts=default, transactions live for a minute
//	POST /mongos?config=SET/HOST   starts a router
//	POST /BROKER?nodes=N           starts a cluster of kafka, rabbitmq or nats
//	POST /HOST/ACTION              ACTION is crash, kill, start, freeze, thaw or stop
//	POST /HOST/admin?arg=A         runs rabbitmqctl, as a [control] does
//
// The first four answer with a line for each node, which has its HOST, such as 127.0.0.1:20001.
type launcher struct {
	mu    sync.Mutex
	nodes map[string]*server // by HOST
}

// withLauncher calls body with the environment variable of a launcher. Afterwards it
// stops all nodes that are left.
func withLauncher(ctx context.Context, body func(vars []string) error) (err error) {
	programs, err := findNodePrograms(ctx)
	if err != nil {
		return err
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	l := &launcher{nodes: map[string]*server{}}
	mux := http.NewServeMux()
	mux.Handle("POST /postgres", l.launch(ctx, programs.startPostgres))
	mux.Handle("POST /mongod", l.launch(ctx, programs.startMongod))
	mux.Handle("POST /mongos", l.launch(ctx, programs.startMongos))
	mux.Handle("POST /kafka", l.launchCluster(ctx, planKafka))
	mux.Handle("POST /rabbitmq", l.launchCluster(ctx, planRabbitMQ))
	mux.Handle("POST /nats", l.launchCluster(ctx, planNATS))
	mux.HandleFunc("POST /{host}/admin", func(w http.ResponseWriter, r *http.Request) {
		node := l.find(r.PathValue("host"))
		if node == nil || node.admin == nil {
			http.NotFound(w, r)
			return
		}
		serveAdmin(ctx, node)(w, r)
	})
	mux.HandleFunc("POST /{host}/{action}", func(w http.ResponseWriter, r *http.Request) {
		if err := l.act(ctx, r.PathValue("host"), r.PathValue("action")); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	})
	service := &http.Server{Handler: mux, ReadHeaderTimeout: shutdownTimeout}
	go func() { _ = service.Serve(listener) }() // returns after Shutdown
	defer func() {
		cancel()
		// Wait for the requests, so that every node that they started is known.
		err = errors.Join(err, service.Shutdown(context.Background()))
		for _, node := range l.nodes {
			err = errors.Join(err, node.stop())
		}
	}()
	return body([]string{"COUNTERSIGN_TEST_CLUSTERS=http://" + listener.Addr().String()})
}

func (l *launcher) launch(ctx context.Context, start func(context.Context, int, url.Values) (*server, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var host string
		node, err := retryPorts(func(port int) (*server, error) {
			host = localAddress(port)
			return start(ctx, port, r.URL.Query())
		})
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		l.add(host, node)
		fmt.Fprintln(w, host)
	}
}

// A clusterPlanner prepares a cluster of brokers, whose nodes take clients on the ports. It installs the broker if
// necessary.
type clusterPlanner func(ctx context.Context, ports []int) (clusterPlan, error)

// A clusterPlan says how to start the nodes of one cluster.
type clusterPlan struct {
	startNode  func(i int) (*server, error)
	nameServer *server // runs already, and until the launcher ends; nil if the nodes need none
}

// launchCluster starts all nodes at the same time, because a node may not get ready without a majority.
func (l *launcher) launchCluster(ctx context.Context, planner clusterPlanner) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		count, err := strconv.Atoi(r.URL.Query().Get("nodes"))
		if err != nil || count < 1 || count > maxNodes {
			http.Error(w, fmt.Sprint("nodes must be a number from 1 to ", maxNodes), http.StatusBadRequest)
			return
		}
		ports, err := freePorts(count)
		if err == nil {
			err = l.startCluster(ctx, planner, ports)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		for _, port := range ports {
			fmt.Fprintln(w, localAddress(port))
		}
	}
}

const maxNodes = 5

func (l *launcher) startCluster(ctx context.Context, planner clusterPlanner, ports []int) error {
	plan, err := planner(ctx, ports)
	if err != nil {
		return err
	}
	if plan.nameServer != nil {
		l.add(plan.nameServer.address, plan.nameServer)
	}
	failures := make([]error, len(ports))
	var starting sync.WaitGroup
	for i, port := range ports {
		starting.Go(func() {
			node, err := plan.startNode(i)
			if err != nil {
				failures[i] = err
				return
			}
			l.add(localAddress(port), node)
		})
	}
	starting.Wait()
	return errors.Join(failures...)
}

func (l *launcher) add(host string, node *server) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.nodes[host] = node
}

// find returns nil if no node has the host.
func (l *launcher) find(host string) *server {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.nodes[host]
}

func (l *launcher) act(ctx context.Context, host, action string) error {
	node := l.find(host)
	switch {
	case node == nil:
		return fmt.Errorf("no node at %q", host)
	case action == "start":
		return node.restart(ctx)
	case action == "stop":
		return node.stop()
	}
	node.mu.Lock()
	defer node.mu.Unlock()
	p := node.host.(*process)
	switch action {
	case "crash":
		err := p.halt()
		p.cmd = nil // the system may give its id to another process
		return err
	case "kill": // unlike crash, it sends no signal that the node could handle
		err := p.kill()
		p.cmd = nil
		return err
	case "freeze":
		return p.freeze()
	case "thaw":
		return p.thaw()
	}
	return fmt.Errorf("unknown action %q", action)
}

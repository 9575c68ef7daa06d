package serverenv

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
)

// A Node is a server that only one test uses, and that this test may kill and freeze.
type Node struct {
	Host    string // such as 127.0.0.1:20001
	control Control
}

// StartNodes starts a cluster of kafka, rabbitmq or nats, or one node of postgres. The nodes end with the test. The
// test is skipped unless it runs under internal/testservers -clusters.
//
// Package harness/clusters does the same for replicated databases. The broker modules don't import that package,
// because they would then require MongoDB's driver.
func StartNodes(t testing.TB, program string, count int) []Node {
	t.Helper()
	launcher := os.Getenv("COUNTERSIGN_TEST_CLUSTERS")
	if launcher == "" {
		t.Skip("needs servers of its own: run make test-broker-drill")
	}
	hosts, err := post(t.Context(), fmt.Sprintf("%s/%s?nodes=%d", launcher, program, count), http.StatusOK)
	if err != nil {
		t.Fatalf("start %s: %v", program, err)
	}
	var nodes []Node
	for host := range strings.FieldsSeq(hosts) {
		node := Node{Host: host, control: Control(launcher + "/" + host)}
		t.Cleanup(func() { node.act(t, "stop") })
		nodes = append(nodes, node)
	}
	return nodes
}

// Kill ends the server like kill -9.
func (n Node) Kill(t testing.TB) { n.act(t, "kill") }

// Start starts a killed server with the same data and port, and returns when it answers.
func (n Node) Start(t testing.TB) { n.act(t, "start") }

// Freeze suspends the server. Its connections stay open, and nothing answers on them.
func (n Node) Freeze(t testing.TB) { n.act(t, "freeze") }

// Thaw lets a frozen server continue.
func (n Node) Thaw(t testing.TB) { n.act(t, "thaw") }

// Admin runs rabbitmqctl against a node of RabbitMQ, and returns its output.
func (n Node) Admin(ctx context.Context, arguments ...string) (string, error) {
	return n.control.Admin(ctx, arguments...)
}

func (n Node) act(t testing.TB, action string) {
	t.Helper()
	if _, err := post(context.Background(), string(n.control)+"/"+action, http.StatusOK); err != nil {
		t.Fatalf("%s a server: %v", action, err)
	}
}

// Package clusters gives a test replicated Postgres and MongoDB servers of its own, and
// makes them fail. The servers end with the test.
//
// A test that asks for a cluster is skipped unless it runs under
//
//	go run ./internal/testservers -clusters -- go test ...
//
// Begin its name with TestCluster, so that make test-clusters runs it. Every function
// here ends the test if it fails, so call them from the test's goroutine.
package clusters

import (
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// patience limits each wait. It is enough for a slow machine that is busy with other work.
const patience = 3 * time.Minute

// A Node is one server of a cluster.
type Node struct {
	Host string // such as 127.0.0.1:20001
	t    testing.TB
}

func startNode(t testing.TB, program string, query url.Values) Node {
	t.Helper()
	n := Node{Host: askLauncher(t, program+"?"+query.Encode()), t: t}
	t.Cleanup(func() { askLauncher(t, n.Host+"/stop") })
	return n
}

// Crash ends the server without a clean shutdown.
func (n Node) Crash() { askLauncher(n.t, n.Host+"/crash") }

// Start starts a crashed server again, with the same data and port.
func (n Node) Start() { askLauncher(n.t, n.Host+"/start") }

// Freeze suspends the server. Its connections stay open, and nothing answers on them.
func (n Node) Freeze() { askLauncher(n.t, n.Host+"/freeze") }

// Thaw lets a frozen server continue.
func (n Node) Thaw() { askLauncher(n.t, n.Host+"/thaw") }

// askLauncher sends a request to internal/testservers and returns the answer.
func askLauncher(t testing.TB, path string) string {
	t.Helper()
	launcher := os.Getenv("COUNTERSIGN_TEST_CLUSTERS")
	if launcher == "" {
		t.Skip("needs a cluster: run make test-clusters")
	}
	response, err := http.Post(launcher+"/"+path, "", nil)
	require.NoError(t, err)
	defer func() { _ = response.Body.Close() }()
	body, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, response.StatusCode, "%s: %s", path, body)
	return strings.TrimSpace(string(body))
}

// Await polls until isDone returns true. It is for states that a server does not signal.
func Await(t testing.TB, what string, isDone func() bool) {
	t.Helper()
	awaitWithin(t, patience, what, isDone)
}

func awaitWithin(t testing.TB, limit time.Duration, what string, isDone func() bool) {
	t.Helper()
	deadline := time.Now().Add(limit)
	poll := time.NewTicker(50 * time.Millisecond)
	defer poll.Stop()
	for !isDone() {
		if time.Now().After(deadline) {
			t.Fatalf("waited %v for %s", limit, what)
		}
		<-poll.C
	}
}

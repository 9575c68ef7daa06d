//go:build unix

package chaos

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote/internal/cluster"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const patience = 4 * time.Minute // only guards against a hang

// A system is a database, two servers, their balancer and the workers. Only the test's goroutine may call its methods.
type system struct {
	*cluster.Cluster
	t    *testing.T
	seed uint64

	balancer *balancer
	books    books
}

func (c *system) stop() {
	c.Stop()
	c.balancer.stop()
	if c.t.Failed() {
		c.t.Log(c.Logs())
	}
}

// startServer returns when the balancer knows the server.
func (c *system) startServer(i int) {
	c.StartServer(i)
	c.balancer.setServer(i, c.Servers[i].Address)
}

// killServer tells the balancer only afterwards, so that calls reach the dead server.
func (c *system) killServer(i int) {
	c.KillServer(i)
	c.balancer.setServer(i, "")
}

// stopServer stops a server as a deployment does.
func (c *system) stopServer(i int) {
	c.balancer.setServer(i, "")
	c.StopServer(i)
}

func (c *system) startWorker(plan workerPlan) *cluster.Process {
	plan.URL = c.balancer.url()
	text, err := json.Marshal(plan)
	require.NoError(c.t, err)
	cmd := exec.CommandContext(c.t.Context(), os.Args[0])
	cmd.Env = append(os.Environ(), workerVariable+"="+string(text))
	cmd.Stdout = &reportWriter{t: c.t, books: &c.books}
	return c.Start(plan.Name, cmd)
}

// A reportWriter adds the lines of one worker to the books.
type reportWriter struct {
	t     *testing.T
	books *books
	rest  []byte // of a line that has not ended yet
}

func (w *reportWriter) Write(data []byte) (int, error) {
	lines := bytes.Split(append(w.rest, data...), []byte("\n"))
	w.rest = lines[len(lines)-1]
	for _, line := range lines[:len(lines)-1] {
		var r report
		if assert.NoError(w.t, json.Unmarshal(line, &r)) {
			w.books.add(r)
		}
	}
	return len(data), nil
}

// await polls until something has happened.
func (c *system) await(what string, hasHappened func() bool) {
	c.t.Helper()
	for began := time.Now(); !hasHappened(); time.Sleep(20 * time.Millisecond) {
		require.Less(c.t, time.Since(began), patience, "waiting until %s", what)
	}
}

func (c *system) read(id string) occurrence.Occurrence {
	job, err := c.DB.ReadOccurrence(c.t.Context(), occurrence.ReadOccurrence{Scope: countersign.DefaultScope(), ID: id})
	require.NoError(c.t, err)
	return job
}

// books have the reports of all workers, in the order of their arrival.
type books struct {
	mu      sync.Mutex
	reports []report
}

func (b *books) add(r report) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.reports = append(b.reports, r)
}

func (b *books) of(kind reportKind) []report {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(b.reports), func(r report) bool { return r.Kind != kind })
}

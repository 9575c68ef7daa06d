//go:build unix

package cluster

import (
	"bufio"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Token is the only token of the servers.
const Token = "the-token-of-both-servers"

// BuildServer builds countersign-server, and returns its path.
func BuildServer(t *testing.T) string {
	const source = "github.com/countersign/countersign/remote/cmd/countersign-server"
	program := filepath.Join(t.TempDir(), "countersign-server")
	output, err := exec.CommandContext(t.Context(), "go", "build", "-o", program, source).CombinedOutput()
	require.NoError(t, err, "%s", output)
	return program
}

// A Cluster is a database, up to two servers, and the test's other processes. Only the test's goroutine may call its methods.
type Cluster struct {
	DB      processes.Database // for the test itself
	Servers [2]Server

	t         *testing.T
	program   string
	at        processes.Place
	processes []*Process
}

// A Server has the same address after each start.
type Server struct {
	*Process // nil until its first start
	Address  string
}

// New creates the database, and starts no server. program is the result of [BuildServer]. Call [Cluster.Stop] at the end.
func New(t *testing.T, program string, at processes.Place) *Cluster {
	db, err := at.Open(t.Context())
	require.NoError(t, err)
	c := &Cluster{DB: db, t: t, program: program, at: at}
	for i := range c.Servers {
		c.Servers[i].Address = ReserveAddress(t)
	}
	return c
}

// Stop kills the processes, and closes the database.
func (c *Cluster) Stop() {
	for _, p := range c.processes {
		p.End(syscall.SIGKILL)
	}
	assert.NoError(c.t, c.DB.Close())
}

// Logs returns the end of each process's log.
func (c *Cluster) Logs() (text string) {
	const shown = 2_000
	for _, p := range c.processes {
		if log := p.Log(); log != "" {
			text += fmt.Sprintf("the log of %s:\n%s", p.Name, log[max(len(log)-shown, 0):])
		}
	}
	return text
}

// StartServer returns when the server listens. It starts a server again that has found the database busy.
func (c *Cluster) StartServer(i int) {
	const tries = 3
	for range tries {
		if c.tryServer(i) {
			return
		}
	}
	c.t.Fatalf("the server does not start\n%s", c.Logs())
}

func (c *Cluster) tryServer(i int) (isListening bool) {
	output, input, err := os.Pipe()
	require.NoError(c.t, err)
	defer func() { assert.NoError(c.t, output.Close()) }()
	args := append([]string{"-listen", c.Servers[i].Address, "-keep", "forever"}, c.databaseArguments()...)
	cmd := exec.CommandContext(c.t.Context(), c.program, args...)
	cmd.Env = append(os.Environ(), "COUNTERSIGN_TOKEN="+Token)
	cmd.Stdout = input
	c.Servers[i].Process = c.Start(fmt.Sprint("server ", i), cmd)
	require.NoError(c.t, input.Close())
	return bufio.NewScanner(output).Scan() // its only line says where it listens
}

// databaseArguments returns the arguments that lead the command to the cluster's database.
func (c *Cluster) databaseArguments() []string {
	switch c.at.Kind {
	case "postgres":
		return []string{"-tables", c.at.Name, serverenv.Postgres.Address(c.t)}
	case "mongo":
		address, err := url.Parse(serverenv.Mongo.Address(c.t))
		require.NoError(c.t, err)
		address.Path = "/" + c.at.Name
		return []string{address.String()}
	}
	return []string{c.at.Name}
}

// Kill fails the test if the process has ended by itself.
func (c *Cluster) Kill(p *Process) {
	require.False(c.t, p.HasEnded(), "%s has ended by itself:\n%s", p.Name, p.Log())
	require.Equal(c.t, Killed, p.End(syscall.SIGKILL))
}

// KillServer returns when the server is dead.
func (c *Cluster) KillServer(i int) { c.Kill(c.Servers[i].Process) }

// StopServer stops a server as a deployment does.
func (c *Cluster) StopServer(i int) {
	server := c.Servers[i]
	require.Equal(c.t, Succeeded, server.End(syscall.SIGTERM), "%s", server.Log())
}

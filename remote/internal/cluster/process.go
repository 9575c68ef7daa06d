//go:build unix

package cluster

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"github.com/stretchr/testify/require"
)

// How a process can have ended.
const (
	Succeeded = "exit status 0"
	Killed    = "signal: killed"
)

// A Process is a server, a worker or a proxy.
type Process struct {
	Name string

	cmd     *exec.Cmd
	logFile string
	ended   chan struct{} // is closed when it has exited, and all its output was passed on
}

// Start starts a process whose standard error goes to its log.
func (c *Cluster) Start(name string, cmd *exec.Cmd) *Process {
	log, err := os.Create(filepath.Join(c.t.TempDir(), "log"))
	require.NoError(c.t, err)
	cmd.Stderr = log
	endWithParent(cmd)
	require.NoError(c.t, cmd.Start())
	require.NoError(c.t, log.Close())
	p := &Process{Name: name, cmd: cmd, logFile: log.Name(), ended: make(chan struct{})}
	c.processes = append(c.processes, p)
	go func() {
		defer close(p.ended)
		_ = cmd.Wait() // State has the result
	}()
	return p
}

// Signal does nothing if the process has ended.
func (p *Process) Signal(signal syscall.Signal) { _ = p.cmd.Process.Signal(signal) }

// End sends a signal, waits for the end of the process, and returns how it has ended.
func (p *Process) End(signal syscall.Signal) string {
	p.Signal(signal)
	<-p.ended
	return p.State()
}

// HasEnded does not wait.
func (p *Process) HasEnded() bool {
	select {
	case <-p.ended:
		return true
	default:
		return false
	}
}

// State says how a process has ended. Call it only after its end.
func (p *Process) State() string { return p.cmd.ProcessState.String() }

// Log returns the standard error of the process so far.
func (p *Process) Log() string {
	text, _ := os.ReadFile(p.logFile)
	return string(text)
}

package brokerrun

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/stretchr/testify/require"
)

// A service is the processes of a drill, as their orchestrator sees them. Unlike an orchestrator, the drill restarts no
// process that ends by itself: that is a failure.
type service struct {
	web     *process
	workers []*process
}

func startService(t *testing.T, test, dsn string, hosts []string) *service {
	t.Helper()
	folder := t.TempDir()
	newProcess := func(name string, role app.Role) *process {
		p := &process{name: name, test: test, role: role, dsn: dsn, hosts: hosts, log: filepath.Join(folder, name)}
		p.attemptLimit = attemptLimitOfGuide
		t.Cleanup(func() {
			p.kill()
			if t.Failed() {
				t.Logf("the end of the log of %s:\n%s", name, p.readLogEnd())
			}
		})
		p.start(t)
		return p
	}
	return &service{
		web:     newProcess("web", app.Web),
		workers: []*process{newProcess("worker-1", app.Worker), newProcess("worker-2", app.Worker)},
	}
}

func (s *service) all() []*process { return append([]*process{s.web}, s.workers...) }

// checkRunning returns an error if a process has ended that the drill has not stopped.
func (s *service) checkRunning() error {
	for _, p := range s.all() {
		if p.cmd == nil {
			continue
		}
		select {
		case <-p.exited:
			return fmt.Errorf("%s has ended by itself: %s", p.name, p.cmd.ProcessState)
		default:
		}
	}
	return nil
}

func (s *service) stop(t *testing.T) {
	t.Helper()
	for _, p := range s.all() {
		p.stop(t)
	}
}

// A process runs [runService]. It can be started again after it has ended.
type process struct {
	name  string
	test  string // the name of the test that calls RunDrill
	role  app.Role
	dsn   string
	hosts []string
	log   string // the file with the output of all its starts

	attemptLimit int

	cmd     *exec.Cmd // nil while it is stopped
	exited  chan struct{}
	address atomic.Value // a string; the senders read it while the process restarts
}

// start returns when the HTTP server of the process listens.
func (p *process) start(t *testing.T) {
	t.Helper()
	log, err := os.OpenFile(p.log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	require.NoError(t, err)
	defer func() { _ = log.Close() }()
	addressReader, addressWriter, err := os.Pipe()
	require.NoError(t, err)
	defer func() { _ = addressReader.Close() }()

	cmd := exec.Command(os.Args[0], "-test.run="+patternOf(p.test)) //nolint:gosec // the test itself
	cmd.Env = append(os.Environ(), roleVariable+"="+string(p.role), dsnVariable+"="+p.dsn, hostsVariable+"="+strings.Join(p.hosts, ","))
	cmd.Env = append(cmd.Env, fmt.Sprint(attemptsVariable, "=", p.attemptLimit))
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.ExtraFiles = []*os.File{addressWriter}
	_, err = cmd.StdinPipe() // for exitWithParent
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	exited := make(chan struct{})
	go func() {
		_ = cmd.Wait()
		close(exited)
	}()
	p.cmd = cmd
	p.exited = exited

	require.NoError(t, addressWriter.Close())
	require.NoError(t, addressReader.SetReadDeadline(time.Now().Add(patience)))
	address, err := bufio.NewReader(addressReader).ReadString('\n')
	require.NoError(t, err, "%s has not started", p.name)
	p.address.Store(strings.TrimSpace(address))
}

func (p *process) url(path string) string { return fmt.Sprint("http://", p.address.Load(), path) }

// stop sends SIGTERM, and requires a graceful shutdown.
func (p *process) stop(t *testing.T) {
	t.Helper()
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	select {
	case <-p.exited:
	case <-time.After(patience):
		t.Fatalf("%s does not end after SIGTERM", p.name)
	}
	require.True(t, p.cmd.ProcessState.Success(), "after SIGTERM, %s has ended with %s", p.name, p.cmd.ProcessState)
	p.cmd = nil
}

// kill sends SIGKILL, unless the process is stopped.
func (p *process) kill() {
	if p.cmd == nil {
		return
	}
	_ = p.cmd.Process.Kill() // it may have ended by itself
	<-p.exited
	p.cmd = nil
}

func (p *process) readLogEnd() string {
	const maxBytes = 8 << 10
	log, err := os.ReadFile(p.log)
	if err != nil {
		return err.Error()
	}
	return string(log[max(len(log)-maxBytes, 0):])
}

package tutorial

import (
	"bytes"
	"os"
	"os/exec"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// patience only ends a test that hangs.
const patience = 5 * time.Minute

// A process is the running shop.
type process struct {
	command *exec.Cmd
	ended   chan struct{} // is closed when err is set
	err     error

	mu      sync.Mutex
	log     bytes.Buffer
	written chan struct{} // gets a value when the log has grown
}

func startProcess(t *testing.T, command *exec.Cmd) *process {
	p := &process{command: command, ended: make(chan struct{}), written: make(chan struct{}, 1)}
	command.Stdout = p
	command.Stderr = p
	require.NoError(t, command.Start())
	go func() {
		p.err = command.Wait()
		close(p.ended)
	}()
	t.Cleanup(p.kill)
	return p
}

func (p *process) Write(text []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	select {
	case p.written <- struct{}{}:
	default:
	}
	return p.log.Write(text)
}

func (p *process) logged() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.String()
}

// await waits until the log has a match, and returns that.
func (p *process) await(t *testing.T, pattern string) string {
	tooLate := time.After(patience)
	for {
		if match := regexp.MustCompile(pattern).FindString(p.logged()); match != "" {
			return match
		}
		select {
		case <-p.written:
		case <-p.ended:
			require.FailNow(t, "the shop has ended", "it has not logged %s:\n%s", pattern, p.logged())
		case <-tooLate:
			require.FailNow(t, "the shop is silent", "it has not logged %s:\n%s", pattern, p.logged())
		}
	}
}

// interrupt presses Ctrl-C, and expects a clean stop.
func (p *process) interrupt(t *testing.T) {
	require.NoError(t, p.command.Process.Signal(os.Interrupt))
	<-p.ended
	require.NoError(t, p.err, p.logged())
	require.NotContains(t, p.logged(), "WARN app:", "the set-up is as it should be")
}

func (p *process) kill() {
	_ = p.command.Process.Kill() // it may have ended
	<-p.ended
}

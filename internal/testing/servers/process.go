package servers

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

// A process is a host that runs as a child process with its own directory.
type process struct {
	folder  string // has its data and output; remove deletes it
	command []string
	account *account
	stop    syscall.Signal // the signal for a clean shutdown

	cmd    *exec.Cmd
	exited chan struct{}
}

// newFolder returns a new temporary directory that the account can use.
func newFolder(name string, a *account) (string, error) {
	folder, err := os.MkdirTemp("", "countersign-"+name+"-")
	if err != nil {
		return "", err
	}
	if a != nil {
		if err := os.Chown(folder, a.uid, a.gid); err != nil {
			return "", errors.Join(err, os.RemoveAll(folder))
		}
	}
	return folder, nil
}

func (p *process) start(context.Context) error {
	// Write the output to a file, not to a pipe: the server never blocks on a slow
	// reader, and nothing waits for child processes that have inherited a pipe.
	log, err := os.OpenFile(p.log(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close() //nolint:errcheck // the child process has its own descriptor
	// Do not use a context: kill and remove end the process.
	cmd := exec.Command(p.command[0], p.command[1:]...) //nolint:gosec // a server program that was found on this machine
	cmd.Dir, cmd.Stdout, cmd.Stderr = p.folder, log, log
	cmd.SysProcAttr = p.account.apply(inGroup(p.stop))
	if err := cmd.Start(); err != nil {
		return err
	}
	exited := make(chan struct{})
	go func() {
		_ = cmd.Wait()
		close(exited)
	}()
	p.cmd, p.exited = cmd, exited
	return nil
}

func (p *process) log() string { return filepath.Join(p.folder, "output") }

func (p *process) alive() bool {
	select {
	case <-p.exited:
		return false
	default:
		return p.cmd != nil
	}
}

func (p *process) kill() error {
	if p.cmd == nil {
		return nil
	}
	// The child processes of Postgres leave their parent's group, so kill them
	// separately.
	children := childrenOf(p.cmd.Process.Pid)
	err := signalGroup(p.cmd.Process, syscall.SIGKILL)
	for _, child := range children {
		_ = child.Kill()
	}
	if err != nil && p.alive() {
		return err
	}
	<-p.exited
	return nil
}

func (p *process) remove() error { return errors.Join(p.halt(), os.RemoveAll(p.folder)) }

// halt ends the process with its stop signal, even if it is frozen. The data stays.
func (p *process) halt() error {
	if p.cmd != nil && p.alive() && signalGroup(p.cmd.Process, p.stop) == nil {
		_ = p.thaw() // it may have ended already
		late := time.NewTimer(shutdownTimeout)
		defer late.Stop()
		select {
		case <-p.exited:
		case <-late.C:
		}
	}
	return p.kill()
}

// longestOutput is the maximum length in bytes of a server's output in messages.
const longestOutput = 16 << 10

func (p *process) output() string {
	out, err := os.ReadFile(p.log())
	if err != nil {
		return err.Error()
	}
	return tail(out)
}

func tail(out []byte) string {
	return string(out[max(0, len(out)-longestOutput):])
}

// runProgram runs a program until it ends and returns its standard output. The error
// includes what the program printed.
func runProgram(ctx context.Context, a *account, command ...string) (string, error) {
	var out, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, command[0], command[1:]...) //nolint:gosec // programs that were found on this machine
	cmd.Dir = os.TempDir()                                      // a directory that the account can enter
	cmd.Stdout, cmd.Stderr = &out, &stderr
	cmd.SysProcAttr = a.apply(inGroup(syscall.SIGTERM))
	cmd.Cancel = func() error { return signalGroup(cmd.Process, syscall.SIGTERM) }
	cmd.WaitDelay = shutdownTimeout
	if err := cmd.Run(); err != nil {
		if cmd.Process != nil {
			_ = signalGroup(cmd.Process, syscall.SIGKILL)
		}
		return "", fmt.Errorf("%s: %w:\n%s%s", filepath.Base(command[0]), err, tail(out.Bytes()), tail(stderr.Bytes()))
	}
	return out.String(), nil
}

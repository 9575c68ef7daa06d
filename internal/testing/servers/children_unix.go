//go:build unix

package servers

import (
	"os"
	"strconv"
	"strings"
	"syscall"
)

// childrenOf returns the children of a process.
func childrenOf(pid int) (children []*os.Process) {
	list, err := listChildren(pid)
	if err != nil {
		return nil
	}
	for _, field := range strings.Fields(string(list)) {
		if id, err := strconv.Atoi(field); err == nil {
			if child, err := os.FindProcess(id); err == nil {
				children = append(children, child)
			}
		}
	}
	return children
}

// freeze suspends the process, its group and its children. Their connections stay open and silent.
func (p *process) freeze() error { return p.signalWithChildren(syscall.SIGSTOP) }

func (p *process) thaw() error { return p.signalWithChildren(syscall.SIGCONT) }

func (p *process) signalWithChildren(s syscall.Signal) error {
	if !p.alive() {
		return os.ErrProcessDone
	}
	if err := signalGroup(p.cmd.Process, s); err != nil {
		return err
	}
	for _, child := range childrenOf(p.cmd.Process.Pid) {
		_ = child.Signal(s) // it may have ended meanwhile
	}
	return nil
}

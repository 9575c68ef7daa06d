package servers

import (
	"fmt"
	"os"
	"syscall"
)

// inGroup puts a process into its own group. The process gets the signal death if this
// program dies without stopping it. Linux sends that signal when the thread that started
// the process ends. Go ends a thread only if a goroutine is locked to it, and none is.
//
// The group is also a session, because Linux shares the processors among sessions first. Busy tests
// then take less time from the server that they wait for.
func inGroup(death syscall.Signal) *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setsid: true, Pdeathsig: death}
}

// listChildren returns the ids of the children of a process, separated by white space.
func listChildren(pid int) ([]byte, error) {
	return os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", pid, pid))
}

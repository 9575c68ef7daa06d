//go:build unix && !linux

package servers

import (
	"os/exec"
	"strconv"
	"syscall"
)

// inGroup puts a process into its own group.
func inGroup(syscall.Signal) *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true}
}

// listChildren returns the ids of the children of a process, separated by white space.
func listChildren(pid int) ([]byte, error) {
	return exec.Command("pgrep", "-P", strconv.Itoa(pid)).Output()
}

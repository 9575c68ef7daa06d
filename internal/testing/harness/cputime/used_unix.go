//go:build unix

package cputime

import (
	"syscall"
	"time"
)

// used returns the processor time of this process. It leaves out the kernel's share, which grows
// when memory is short.
func used() time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		panic(err)
	}
	return time.Duration(usage.Utime.Nano())
}

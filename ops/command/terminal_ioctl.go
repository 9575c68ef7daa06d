//go:build linux || darwin

package command

import (
	"encoding/binary"
	"os"
	"reflect"
	"syscall"
)

// askTerminal returns 0 columns for a terminal that does not know its size, as in some containers.
func askTerminal(f *os.File) (columns int, isTerminal bool) {
	// The kernel writes a struct winsize: rows, columns and two more numbers, of 16 bits each. Go never moves mapped memory, so its
	// address can be passed as a number, without package unsafe.
	size, err := syscall.Mmap(-1, 0, 8, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		return 0, false
	}
	defer func() { _ = syscall.Munmap(size) }()
	conn, err := f.SyscallConn()
	if err != nil {
		return 0, false
	}
	err = conn.Control(func(fd uintptr) {
		_, _, errno := syscall.Syscall(syscall.SYS_IOCTL, fd, syscall.TIOCGWINSZ, reflect.ValueOf(size).Pointer())
		isTerminal = errno == 0
	})
	return int(binary.NativeEndian.Uint16(size[2:])), isTerminal && err == nil
}

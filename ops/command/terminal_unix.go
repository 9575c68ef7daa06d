//go:build unix

package command

import (
	"os"

	"golang.org/x/sys/unix"
)

// askTerminal returns 0 columns for a terminal that does not know its size, as in some containers.
func askTerminal(f *os.File) (columns int, isTerminal bool) {
	size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ)
	if err != nil {
		return 0, false
	}
	return int(size.Col), true
}

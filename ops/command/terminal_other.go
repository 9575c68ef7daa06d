//go:build !linux && !darwin

package command

import "os"

// askTerminal never knows the size, because the standard library can't ask for it here.
func askTerminal(f *os.File) (columns int, isTerminal bool) {
	info, err := f.Stat()
	return 0, err == nil && info.Mode()&os.ModeCharDevice != 0
}

package command

import (
	"os"

	"golang.org/x/sys/windows"
)

func askTerminal(f *os.File) (columns int, isTerminal bool) {
	var info windows.ConsoleScreenBufferInfo
	if err := windows.GetConsoleScreenBufferInfo(windows.Handle(f.Fd()), &info); err != nil {
		return 0, false
	}
	return int(info.Window.Right-info.Window.Left) + 1, true
}

//go:build !unix && !windows

package command

import "os"

func askTerminal(*os.File) (columns int, isTerminal bool) { return 0, false }

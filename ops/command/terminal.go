package command

import (
	"cmp"
	"io"
	"os"
	"strconv"
)

const defaultColumns = 80

// terminalWidth returns 0 if out is no terminal. The variable COLUMNS overrides what a terminal says.
func terminalWidth(out io.Writer) int {
	file, isFile := out.(*os.File)
	if !isFile {
		return 0
	}
	columns, isTerminal := askTerminal(file)
	if !isTerminal {
		return 0
	}
	chosen, _ := strconv.Atoi(os.Getenv("COLUMNS")) // what is no number chooses nothing
	return cmp.Or(max(chosen, 0), columns, defaultColumns)
}

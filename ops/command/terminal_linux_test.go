package command

import (
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOnlyATerminalHasAWidth(t *testing.T) {
	terminal, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0) // a new one, which does not know its size
	require.NoError(t, err)
	defer terminal.Close()
	t.Setenv("COLUMNS", "")
	assert.Equal(t, defaultColumns, terminalWidth(terminal))
	t.Setenv("COLUMNS", "132")
	assert.Equal(t, 132, terminalWidth(terminal))

	reader, pipe, err := os.Pipe()
	require.NoError(t, err)
	defer reader.Close()
	defer pipe.Close()
	assert.Zero(t, terminalWidth(pipe))
}

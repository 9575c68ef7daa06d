//go:build !servers

package main

import (
	"os"
	"os/exec"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFirstCommandCompilesNoDriverOfAServer(t *testing.T) {
	t.Parallel()
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", ".").Output()
	require.NoError(t, err)
	assert.Contains(t, string(out), "modernc.org/sqlite")
	assert.NotContains(t, string(out), "github.com/jackc/")
	assert.NotContains(t, string(out), "go.mongodb.org/")
}

func TestFailureOfTheBuildWithDriversIsPassedOn(t *testing.T) {
	tier.Thorough(t)
	t.Parallel()
	folder := t.TempDir()
	cmd := quickstart(t, "-store", "postgres://localhost:no-port/shop")
	cmd.Env = append(cmd.Env, "TMPDIR="+folder)
	out, err := cmd.CombinedOutput()
	require.Error(t, err)
	assert.Equal(t, 1, cmd.ProcessState.ExitCode())
	assert.NotContains(t, string(out), "go build", "the error is that of the store")
	assert.Contains(t, string(out), "connection string can't be parsed")
	left, err := os.ReadDir(folder)
	require.NoError(t, err)
	assert.Empty(t, left)
}

func TestServerWithoutTheGoCommandNamesTheRemedy(t *testing.T) {
	t.Parallel()
	cmd := quickstart(t, "-store", "postgres://localhost:no-port/shop")
	cmd.Env = append(cmd.Env, "PATH="+t.TempDir())
	out, err := cmd.CombinedOutput()
	require.Error(t, err)
	assert.Contains(t, string(out), "go build -tags servers "+importPath)
}

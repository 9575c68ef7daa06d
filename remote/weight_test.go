package remote_test

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The module also requires database drivers, OpenTelemetry and Prometheus, which only countersign-server may compile.
func TestPackageImportsNoModuleOfTheCommand(t *testing.T) {
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", "-f", "{{with .Module}}{{.Path}}{{end}}", ".").Output()
	require.NoError(t, err)
	modules := strings.Fields(string(out))
	slices.Sort(modules)
	assert.Equal(t, []string{
		"connectrpc.com/connect/v2",
		"github.com/countersign/countersign",
		"github.com/countersign/countersign/remote",
		"github.com/robfig/cron/v3",
		"golang.org/x/sync",
		"golang.org/x/text",
		"google.golang.org/protobuf",
	}, slices.Compact(modules))
}

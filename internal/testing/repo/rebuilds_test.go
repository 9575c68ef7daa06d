package repo_test

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A test file inside a package changes that package. So go test compiles everything between it and
// its external tests again, with the race detector and without. If the engine imports the package,
// that is most of the library.
func TestNoTestCompilesTheEngineAgain(t *testing.T) {
	t.Chdir(root)
	const engine = "github.com/countersign/countersign/store/engine"
	out, err := exec.CommandContext(t.Context(), "go", "list", "-test", "-deps", "./...").Output()
	require.NoError(t, err)
	require.Contains(t, string(out), engine+"\n")
	for line := range strings.Lines(string(out)) {
		test, isCopy := strings.CutPrefix(strings.TrimSpace(line), engine+" [")
		if isCopy {
			assert.Equal(t, engine+".test]", test, "move the test files of this package into its package _test")
		}
	}
}

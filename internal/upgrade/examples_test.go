//go:build unix

package upgrade

import (
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/release"
	"github.com/stretchr/testify/require"
)

// The release's programs in examples/ and its Example functions pass, unchanged, with the current library.
func TestExamplesOfTheRelease(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	copyFiles(t, dir, root, func(name string) bool { return !isExample(name) && !strings.HasSuffix(name, "_test.go") })
	copyFiles(t, dir, release.Checkout(t, release.Second), isExample)
	for _, run := range []struct{ module, tests, packages string }{
		{".", "^Test", "./examples/..."},
		{".", "^Example", "./..."},
		{"examples/bbolt", "", "."},
		{"examples/consumer", "", "."},
		{"brokers/natsjetstream", "^Example", "./..."},
		{"brokers/watermill", "^Example", "./..."},
		{"observe/otel", "^Example", "./..."},
	} {
		t.Run(path.Join(run.module, run.packages), func(t *testing.T) {
			t.Parallel()
			// -mod=mod raises indirect requirements, as `go get` does in an upgrade.
			cmd := exec.CommandContext(t.Context(), "go", "test", "-mod=mod", "-vet=off", "-timeout=1h", "-run", run.tests, run.packages)
			cmd.Dir = filepath.Join(dir, run.module)
			out, err := cmd.CombinedOutput()
			require.NoError(t, err, "%s", out)
			require.Contains(t, string(out), "ok ")
		})
	}
}

// usedByExamples are the release's test files with functions that its Examples call.
var usedByExamples = []string{"ack/ack_test.go", "brokers/natsjetstream/publisher_test.go", "retention/helpers_test.go"}

func isExample(name string) bool {
	hasExampleFunctions, _ := path.Match("example*_test.go", path.Base(name))
	return hasExampleFunctions || slices.Contains(usedByExamples, name) || strings.HasPrefix(name, "examples/")
}

// copyFiles copies the chosen files of a tree. It leaves out hidden folders.
func copyFiles(t *testing.T, to, from string, isChosen func(name string) bool) {
	require.NoError(t, fs.WalkDir(os.DirFS(from), ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && name != "." && strings.HasPrefix(entry.Name(), "."):
			return fs.SkipDir
		case entry.IsDir():
			return os.MkdirAll(filepath.Join(to, name), 0o750)
		case !isChosen(name):
			return nil
		}
		data, err := os.ReadFile(filepath.Join(from, name))
		if err != nil {
			return err
		}
		return os.WriteFile(filepath.Join(to, name), data, 0o600)
	}))
}

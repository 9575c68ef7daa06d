//go:build unix

package upgrade

import (
	"bytes"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/release"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// usedByExamples are the test files of each release with functions that its Examples call.
var usedByExamples = map[release.Commit][]string{
	release.Second: {"ack/ack_test.go", "brokers/natsjetstream/publisher_test.go", "retention/helpers_test.go"},
	release.Third: {
		"ack/ack_test.go", "brokers/natsjetstream/publisher_test.go", "retention/helpers_test.go",
		"brokers/pubsub/harness_test.go", "brokers/pubsub/layer_test.go", "brokers/sqs/harness_test.go", "brokers/sqs/model_test.go",
		"integrations/gorm/database_test.go",
	},
	release.Fourth: {
		"ack/ack_test.go", "brokers/natsjetstream/publisher_test.go", "retention/helpers_test.go",
		"brokers/pubsub/harness_test.go", "brokers/pubsub/layer_test.go", "brokers/sqs/harness_test.go", "brokers/sqs/model_test.go",
		"integrations/gorm/database_test.go", "integrations/gorm/pool_test.go", "occurrence/schedule_job_test.go", "occurrence/schedule_test.go",
	},
	release.Fifth: {
		"ack/ack_test.go", "brokers/natsjetstream/publisher_test.go", "retention/helpers_test.go",
		"brokers/pubsub/harness_test.go", "brokers/pubsub/layer_test.go", "brokers/sqs/harness_test.go", "brokers/sqs/model_test.go",
		"integrations/gorm/database_test.go", "integrations/gorm/pool_test.go", "occurrence/schedule_job_test.go", "occurrence/schedule_test.go",
		"ack/deadletter_test.go",
	},
}

// Each release's programs in examples/ and its Example functions pass, unchanged, with the current library. Those of a folder
// that still has the same files run with the other tests, so only make thorough repeats them here. It also runs those of the
// releases before the newest one, whose API make compat compares in every run.
func TestExamplesOfTheRelease(t *testing.T) {
	t.Parallel()
	for commit, helpers := range usedByExamples {
		t.Run(commit.Short(), func(t *testing.T) {
			t.Parallel()
			if commit != release.Newest && os.Getenv("COUNTERSIGN_TEST_THOROUGH") != "1" {
				t.Skip("only make thorough runs the examples of older releases")
			}
			released := release.Checkout(t, commit)
			dir := t.TempDir()
			copyFiles(t, dir, root, func(name string) bool { return !isExample(name) && !strings.HasSuffix(name, "_test.go") })
			copied := copyFiles(t, dir, released, func(name string) bool { return isExample(name) || slices.Contains(helpers, name) })
			for run, packages := range planRuns(t, dir, copied) {
				// -mod=mod raises indirect requirements, as `go get` does in an upgrade.
				args := append([]string{"test", "-mod=mod", "-vet=off", "-timeout=1h", "-run", run.tests}, packages...)
				cmd := exec.CommandContext(t.Context(), "go", args...) //nolint:gosec // folders of the release
				cmd.Dir = filepath.Join(dir, run.module)
				out, err := cmd.CombinedOutput()
				assert.NoError(t, err, "%s", out)
				assert.Contains(t, string(out), "ok ", run.module)
			}
		})
	}
}

// isExample leaves out the test that needs the repository's history.
func isExample(name string) bool {
	hasExampleFunctions, _ := path.Match("example*_test.go", path.Base(name))
	isOfUsers := !strings.HasPrefix(name, "internal/") && name != "examples/consumer/releases_test.go"
	return isOfUsers && (hasExampleFunctions || strings.HasPrefix(name, "examples/"))
}

// An exampleRun is one call of go test.
type exampleRun struct{ module, tests string }

// planRuns returns the packages with an example that the current source lacks, or has in another form.
func planRuns(t *testing.T, dir string, files []string) map[exampleRun][]string {
	runs := map[exampleRun][]string{}
	for _, name := range files {
		if !isExample(name) || path.Ext(name) != ".go" || strings.Contains(name, "/testdata/") {
			continue
		}
		released, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		current, _ := os.ReadFile(filepath.Join(root, name)) // it can be gone
		if bytes.Equal(released, current) && os.Getenv("COUNTERSIGN_TEST_THOROUGH") != "1" {
			continue
		}
		run := exampleRun{module: moduleOf(dir, name), tests: "^Example"}
		if strings.HasPrefix(name, "examples/") {
			run.tests = "."
		}
		folder, err := filepath.Rel(run.module, path.Dir(name))
		require.NoError(t, err)
		if !slices.Contains(runs[run], "./"+folder) {
			runs[run] = append(runs[run], "./"+folder)
		}
	}
	return runs
}

// moduleOf returns the folder of the module that a file of a tree belongs to.
func moduleOf(tree, name string) string {
	folder := path.Dir(name)
	if _, err := os.Stat(filepath.Join(tree, folder, "go.mod")); err == nil || folder == "." {
		return folder
	}
	return moduleOf(tree, folder)
}

// copyFiles copies the chosen files of a tree, and returns their names. It leaves out hidden folders and npm's packages.
func copyFiles(t *testing.T, to, from string, isChosen func(name string) bool) (names []string) {
	require.NoError(t, fs.WalkDir(os.DirFS(from), ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && name != "." && (strings.HasPrefix(entry.Name(), ".") || entry.Name() == "node_modules"):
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
		names = append(names, name)
		return os.WriteFile(filepath.Join(to, name), data, 0o600)
	}))
	return names
}

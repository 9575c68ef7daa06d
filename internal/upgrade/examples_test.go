//go:build unix && releases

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

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// helpersOf returns the test files of a release with functions that its Examples call.
func helpersOf(commit release.Commit) []string {
	added := map[release.Commit][]string{
		release.Second: {"ack/ack_test.go", "brokers/natsjetstream/publisher_test.go", "retention/helpers_test.go"},
		release.Third: {
			"brokers/pubsub/harness_test.go", "brokers/pubsub/layer_test.go", "brokers/sqs/harness_test.go", "brokers/sqs/model_test.go",
			"integrations/gorm/database_test.go",
		},
		release.Fourth: {"integrations/gorm/pool_test.go", "occurrence/schedule_job_test.go", "occurrence/schedule_test.go"},
		release.Fifth:  {"ack/deadletter_test.go"},
	}
	var helpers []string
	all := release.Stable()
	for _, sameOrEarlier := range all[slices.Index(all, commit):] {
		helpers = append(helpers, added[sameOrEarlier]...)
	}
	return helpers
}

// Each release's programs in examples/ and its Example functions pass, unchanged, with the current library. Each version of a file
// runs once, and the current ones run with the other tests. Of the releases before the newest one, make thorough runs the Example
// functions and compiles the programs, and make compat compares the API in every run.
func TestExamplesOfTheRelease(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	newerTrees := []string{root}
	for _, commit := range release.Stable() {
		if commit != release.Newest && !tier.IsThorough() {
			break
		}
		released := release.Checkout(t, commit)
		t.Run(commit.Short(), func(t *testing.T) {
			dir := t.TempDir()
			// With the current go.mod, an example that is a module finds the library in the build cache.
			copyFiles(t, dir, root, func(name string) bool {
				return isModuleFile(name) || !isExample(name) && !strings.HasSuffix(name, "_test.go")
			})
			helpers := helpersOf(commit)
			copied := copyFiles(t, dir, released, func(name string) bool {
				_, err := os.Stat(filepath.Join(dir, name))
				return isExample(name) && (!isModuleFile(name) || err != nil) || slices.Contains(helpers, name)
			})
			for run, packages := range planRuns(t, dir, copied, newerTrees, commit == release.Newest) {
				// -mod=mod raises indirect requirements, as `go get` does in an upgrade.
				args := append([]string{"test", "-mod=mod", "-vet=off", "-ldflags=-s", "-timeout=1h", "-run", run.tests}, packages...)
				args = append(args, "-skip="+repeatedSuite())
				cmd := exec.CommandContext(t.Context(), "go", args...) //nolint:gosec // folders of the release
				cmd.Dir = filepath.Join(dir, run.module)
				cmd.Env = append(cmd.Environ(), "GOWORK=off") // the workspace in remote would refuse -mod=mod
				out, err := cmd.CombinedOutput()
				t.Logf("%s", out)
				assert.NoError(t, err, run.module)
				assert.Contains(t, string(out), "ok ", run.module)
			}
		})
		newerTrees = append(newerTrees, released)
	}
}

// repeatedSuite returns the pattern of the tests that a run leaves out. The release's example in SQL runs the whole
// suite twice. CI has that suite on Postgres with the current example, so it runs the release's only on SQLite.
func repeatedSuite() string {
	if tier.IsThorough() {
		return "^$"
	}
	return "^TestConformanceOnPostgres$"
}

func isModuleFile(name string) bool {
	return path.Base(name) == "go.mod" || path.Base(name) == "go.sum"
}

func hasExampleFunctions(name string) bool {
	return strings.HasPrefix(path.Base(name), "example") && strings.HasSuffix(name, "_test.go")
}

// isExample leaves out the test that needs the repository's history.
func isExample(name string) bool {
	isOfUsers := !strings.HasPrefix(name, "internal/") && name != "examples/consumer/releases_test.go"
	return isOfUsers && (hasExampleFunctions(name) || strings.HasPrefix(name, "examples/"))
}

// An exampleRun is one call of go test.
type exampleRun struct{ module, tests string }

// planRuns returns the packages with an example that each of the newer trees lacks, or has in another form. A change to the tests of a
// program does not count.
func planRuns(t *testing.T, dir string, files, newerTrees []string, runsPrograms bool) map[exampleRun][]string {
	runs := map[exampleRun][]string{}
	for _, name := range files {
		isTestOfProgram := strings.HasSuffix(name, "_test.go") && !hasExampleFunctions(name)
		if !isExample(name) || isTestOfProgram || path.Ext(name) != ".go" || strings.Contains(name, "/testdata/") {
			continue
		}
		released, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		if slices.ContainsFunc(newerTrees, func(tree string) bool {
			newer, _ := os.ReadFile(filepath.Join(tree, name)) // it can be gone
			return bytes.Equal(released, newer)
		}) {
			continue
		}
		run := exampleRun{module: moduleOf(dir, name), tests: "^Example"}
		if runsPrograms && strings.HasPrefix(name, "examples/") {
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

//go:build unix && releases

package examples

import (
	"maps"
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

const root = "../../../.."

// movedHelpers has the import paths of the packages that only the release's tests need, and that have moved since.
var movedHelpers = strings.NewReplacer()

// The release's examples and snippets build and pass with the current library, after the upgrade steps. Files
// that are then the same as the current ones run only in make thorough, because the other stages of CI have run them.
func TestExamplesOfTheRelease(t *testing.T) {
	tier.Slow(t)
	dir := release.Checkout(t, release.Newest)
	runGit(t, dir, "init", "--quiet")
	applyPatch(t, dir)
	released, current := readTree(t, dir), readTree(t, root)
	for name, text := range released {
		released[name] = []byte(movedHelpers.Replace(string(text)))
	}
	programs := findPrograms(t, released)

	mixed := libraryOf(current)
	for _, files := range programs {
		for name, text := range files {
			// With today's go.mod, a module finds the library and its dependencies in the build cache.
			if !isModuleFile(name) || mixed[name] == nil {
				mixed[name] = text
			}
		}
	}
	packagesByModule, testsByModule := map[string][]string{}, map[string][]string{}
	for _, folder := range slices.Sorted(maps.Keys(programs)) {
		files := programs[folder]
		if !tier.IsThorough() {
			files = selectChanged(files, released, current)
		}
		if len(files) > 0 {
			module := mixed.moduleOf(folder)
			packagesByModule[module] = append(packagesByModule[module], folder)
			testsByModule[module] = append(testsByModule[module], listTests(files)...)
		}
	}
	dir = mixed.write(t)
	for _, module := range slices.Sorted(maps.Keys(packagesByModule)) {
		testPackages(t, dir, module, packagesByModule[module], testsByModule[module])
	}
}

// testPackages runs go test in one module of the tree in dir.
func testPackages(t *testing.T, dir, module string, folders, tests []string) {
	// -mod=mod raises indirect requirements, as go get does in an upgrade.
	args := []string{"test", "-mod=mod", "-count=1", "-vet=off", "-ldflags=-s", "-timeout=1h"}
	args = append(args, "-run=^("+strings.Join(tests, "|")+")$")
	if !tier.IsThorough() {
		// The suite on the example in SQL is slow on Postgres.
		args = append(args, "-skip=^TestConformanceOnPostgres$")
	}
	for _, folder := range folders {
		relative, err := filepath.Rel(module, folder)
		require.NoError(t, err)
		args = append(args, "./"+relative)
	}
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Dir = filepath.Join(dir, module)
	// The workspace in remote would refuse -mod=mod. The rare modes of tests already run with today's examples.
	cmd.Env = append(cmd.Environ(), "GOWORK=off", "COUNTERSIGN_TEST_THOROUGH=")
	out, err := cmd.CombinedOutput()
	t.Logf("in %s:\n%s", module, out)
	assert.NoError(t, err, `programs of the release fail in %s: see "Add an upgrade step" in CONTRIBUTING.md`, module)
}

// libraryOf returns a tree without its tests and programs. It keeps the packages that tests import.
func libraryOf(current tree) tree {
	library := maps.Clone(current)
	maps.DeleteFunc(library, func(name string, _ []byte) bool {
		return isTestFile(name) || isInProgramFolder(name) && !isModuleFile(name)
	})
	return library
}

func isModuleFile(name string) bool {
	return path.Base(name) == "go.mod" || path.Base(name) == "go.sum"
}

func isTestFile(name string) bool { return strings.HasSuffix(name, "_test.go") }

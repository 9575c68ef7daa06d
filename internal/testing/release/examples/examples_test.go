//go:build unix && releases

package examples

import (
	"bytes"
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

// The release's examples and snippets build and pass with the current library, after the upgrade steps. A package
// whose files are then the same as today's runs only in make thorough, because the other stages of CI have run it.
func TestExamplesOfTheRelease(t *testing.T) {
	tier.Slow(t)
	dir := release.Checkout(t, release.Newest)
	runGit(t, dir, "init", "--quiet")
	applyPatch(t, dir)
	released, current := readTree(t, dir), readTree(t, root)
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
	packagesByModule := map[string][]string{}
	for _, folder := range slices.Sorted(maps.Keys(programs)) {
		if tier.IsThorough() || hasChanged(programs[folder], released, current) {
			module := mixed.moduleOf(folder)
			packagesByModule[module] = append(packagesByModule[module], folder)
		}
	}
	dir = mixed.write(t)
	for _, module := range slices.Sorted(maps.Keys(packagesByModule)) {
		testPackages(t, dir, module, packagesByModule[module])
	}
}

// hasChanged reports whether the release's version of one of the files differs from today's.
func hasChanged(files, released, current tree) bool {
	for name := range files {
		if !isModuleFile(name) && !bytes.Equal(released[name], current[name]) {
			return true
		}
	}
	return false
}

// testPackages runs go test in one module of the tree in dir.
func testPackages(t *testing.T, dir, module string, folders []string) {
	// -mod=mod raises indirect requirements, as go get does in an upgrade.
	args := []string{"test", "-mod=mod", "-count=1", "-vet=off", "-ldflags=-s", "-timeout=1h"}
	if !tier.IsThorough() {
		// The example in SQL runs the whole suite twice. CI runs the release's only on SQLite.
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

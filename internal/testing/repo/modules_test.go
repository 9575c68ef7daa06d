package repo_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/release"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// requirement matches a line of go.mod that requires a module. Its groups are the path and the version.
var requirement = regexp.MustCompile(`(?m)^(?:\t|require )(\S+) (v\S+)`)

// A module with another version of a dependency compiles all that imports it again. For x/sys, that is
// SQLite and most of the library.
func TestModulesRequireTheSameVersions(t *testing.T) {
	const oldGORM = "internal/testing/suites/sqlitedrivers/go.mod" // it has the version that glebarez/sqlite brings
	type use struct{ version, file string }
	firstUses := map[string]use{}
	tree := os.DirFS(root)
	require.NoError(t, fs.WalkDir(tree, ".", func(file string, entry fs.DirEntry, err error) error {
		if err != nil || entry.Name() != "go.mod" || strings.HasPrefix(file, ".") || strings.Contains(file, "/node_modules/") {
			return err
		}
		text, err := fs.ReadFile(tree, file)
		required, _, _ := strings.Cut(string(text), "\nexclude ")
		for _, match := range requirement.FindAllStringSubmatch(required, -1) {
			module, version := match[1], match[2]
			if file == oldGORM && module == "gorm.io/gorm" {
				continue
			}
			if first, isKnown := firstUses[module]; isKnown {
				assert.Equal(t, first.version, version, "%s in %s and %s", module, first.file, file)
				continue
			}
			firstUses[module] = use{version: version, file: file}
		}
		return err
	}))
	require.Contains(t, firstUses, "golang.org/x/sys")
}

// Go raises a user's own dependencies to the versions that our modules require, even if no package of theirs is
// compiled. So a new requirement can break the build or the start of a program that has only updated the library.
func TestImportedModulesGainNoRequirement(t *testing.T) {
	const list = "testdata/requirements.txt"
	text, err := os.ReadFile(list)
	require.NoError(t, err)
	listed := strings.Split(strings.TrimSpace(strings.ReplaceAll(string(text), "\r", "")), "\n")

	modules, err := release.ImportedModules(root)
	require.NoError(t, err)
	var required []string
	for _, module := range modules {
		goMod, err := os.ReadFile(filepath.Join(root, module, "go.mod"))
		require.NoError(t, err)
		requirements, _, _ := strings.Cut(string(goMod), "\nexclude ")
		for _, match := range requirement.FindAllStringSubmatch(requirements, -1) {
			required = append(required, module+" "+match[1])
		}
	}
	for _, line := range required {
		assert.True(t, slices.Contains(listed, line),
			"%q is a new requirement, which raises users' versions: move the code that needs it into a module of its own. "+
				"If users can't do without it, add the line to %s, and warn of it on the upgrade page", line, list)
	}
	for _, line := range listed {
		assert.True(t, slices.Contains(required, line), "%q is not required any more: delete it from %s", line, list)
	}
}

func TestNestedModulesNameTheConstantOfThisRelease(t *testing.T) {
	t.Chdir(root)
	number := findWords(t, stabilityPage, `^\| (\d+\.\d+) \| the current code`)[0]
	want := []string{"UpdateAllCountersignModulesTogether" + strings.ReplaceAll(number, ".", "")}
	assert.Equal(t, want, findWords(t, "internal/lockstep/lockstep.go", `^const (\w+)`))

	modules, err := release.ImportedModules(".")
	require.NoError(t, err)
	for _, module := range modules {
		if module != "." {
			assert.Equal(t, want, findWords(t, filepath.Join(module, "lockstep.go"), `^const _ = lockstep\.(\w+)`))
		}
	}
}

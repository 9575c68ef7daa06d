//go:build unix && releases

package examples

import (
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The test of the tutorial reads its code from the page.
const (
	tutorialFolder = "internal/testing/suites/tutorial"
	tutorialPage   = "docs/tutorial.md"
)

// programFolders have nothing but users' programs and their tests.
var programFolders = []string{
	"examples",
	"internal/testing/repo/snippets",
	"internal/testing/suites/consumers",
	"internal/testing/suites/stack",
	tutorialFolder,
}

// sourceComment matches the comment above a Go block of a page, and captures the file that the block quotes.
var sourceComment = regexp.MustCompile(`<!-- (\S+\.go) -->`)

func isInProgramFolder(name string) bool {
	return slices.ContainsFunc(programFolders, func(folder string) bool { return strings.HasPrefix(name, folder+"/") })
}

// findPrograms returns the users' programs in a release, by the folders of their packages. They are the program
// folders, the files that the manual quotes, and the Example functions, without the declarations in [leftOut].
func findPrograms(t *testing.T, released tree) map[string]tree {
	isQuoted := findQuotedFiles(released)
	require.NotEmpty(t, isQuoted)
	unmatched := maps.Clone(leftOut)
	programs := map[string]tree{}
	for folder, files := range released.splitByPackage() {
		program, tests := tree{}, tree{}
		for name, text := range files {
			switch {
			case isTestFile(name) && path.Dir(name) == folder:
				tests[name] = text
			case isInProgramFolder(name) && path.Ext(name) != ".md":
				program[name] = text
			}
		}
		kept, err := keepDeclarations(tests, func(file, name string) bool {
			if key := folder + "." + name; leftOut[key] != "" {
				delete(unmatched, key)
				return false
			}
			return isInProgramFolder(file) || isQuoted[file] || strings.HasPrefix(name, "Example")
		})
		require.NoError(t, err)
		maps.Copy(program, kept)
		if len(program) > 0 {
			programs[folder] = program
		}
	}
	require.Empty(t, unmatched, "each entry of leftOut needs a reason, and a declaration in the release")
	programs[tutorialFolder][tutorialPage] = released[tutorialPage]
	return programs
}

func findQuotedFiles(released tree) map[string]bool {
	isQuoted := map[string]bool{}
	for name, text := range released {
		if path.Ext(name) != ".md" {
			continue
		}
		for _, match := range sourceComment.FindAllSubmatch(text, -1) {
			isQuoted[string(match[1])] = true
		}
	}
	return isQuoted
}

package repo_test

import (
	"fmt"
	"go/build"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	// quickCommand captures the module, the pattern of -run and the packages.
	quickCommand = regexp.MustCompile(`^go(?: -C (\S+))? test -short(?: -run (\w+))?((?: \.\S*)+)$`)

	// testBeginning captures the name of a test, and the call with which the test leaves go test -short.
	testBeginning = regexp.MustCompile(
		`(?m)^func (Test\w*)\(\w+ \*testing\.T\) \{\s*(?:t\.Parallel\(\)\s*)?(tier\.(?:Slow|Thorough)\()?`)
)

// checkQuickCommand returns an error unless a command selects a test for each of its package arguments. It reads the
// source, because go test -list would link every package.
func checkQuickCommand(t *testing.T, paths []string, command string) error {
	parts := quickCommand.FindStringSubmatch(command)
	if parts == nil {
		return fmt.Errorf("%q does not match %s", command, quickCommand)
	}
	module, pattern := path.Clean(parts[1]), parts[2]
	for argument := range strings.FieldsSeq(parts[3]) {
		folder, isTree := strings.CutSuffix(path.Join(module, argument), "/...")
		hasSelectedTest := func(file string) bool {
			isInside := path.Dir(file) == folder || isTree && strings.HasPrefix(file, folder+"/")
			return isInside && enclosingModule(paths, file) == module && hasQuickTest(t, file, pattern)
		}
		if !slices.ContainsFunc(paths, hasSelectedTest) {
			return fmt.Errorf("%q selects no test in %s", command, argument)
		}
	}
	return nil
}

func enclosingModule(paths []string, file string) string {
	folder := path.Dir(file)
	for folder != "." && !slices.Contains(paths, folder+"/go.mod") {
		folder = path.Dir(folder)
	}
	return folder
}

// hasQuickTest reports whether go test -short, without build tags, runs a test of the file whose name has a word.
func hasQuickTest(t *testing.T, file, word string) bool {
	if !strings.HasSuffix(file, "_test.go") {
		return false
	}
	isBuilt, err := build.Default.MatchFile(path.Split(file))
	require.NoError(t, err)
	source, err := os.ReadFile(file)
	require.NoError(t, err)
	return isBuilt && slices.ContainsFunc(testBeginning.FindAllStringSubmatch(string(source), -1), func(m []string) bool {
		return strings.Contains(m[1], word) && m[2] == ""
	})
}

func TestEachSubjectHasACommandThatSelectsTests(t *testing.T) {
	t.Chdir(root)
	paths := repositoryPaths(t)
	_, rest, hasTable := strings.Cut(pages(t)["ARCHITECTURE.md"], "| quickest test |\n")
	require.True(t, hasTable)
	table, _, _ := strings.Cut(rest, "\n\n")
	rows := strings.Split(table, "\n")[1:]
	require.NotEmpty(t, rows)
	for _, row := range rows {
		cells := strings.Split(row, "|")
		commands := codeSpan.FindAllStringSubmatch(cells[len(cells)-2], -1)
		assert.NotEmpty(t, commands, "the subject %q has no command", cells[1])
		for _, command := range commands {
			assert.NoError(t, checkQuickCommand(t, paths, command[1]))
		}
	}
}

func TestCommandThatSelectsNothingIsFound(t *testing.T) {
	t.Chdir(root)
	paths := repositoryPaths(t)
	for _, arguments := range []string{"./once ./docs/...", "./internal", "-run NoSuchName ./once", "./remote"} {
		assert.ErrorContains(t, checkQuickCommand(t, paths, "go test -short "+arguments), "selects no test")
	}
}

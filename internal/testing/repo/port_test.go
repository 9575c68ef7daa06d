package repo_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The engine gets its arguments as parameters or as fields of requests, and is wired up by its constructors.
func TestLibraryHasNoSideDoors(t *testing.T) {
	t.Chdir(root)
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		path = filepath.ToSlash(path)
		switch {
		case err != nil:
			return err
		case path == "internal/testing" || entry.Name() == "node_modules" || (entry.IsDir() && len(path) > 1 && path[0] == '.'):
			return filepath.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		source, err := os.ReadFile(path)
		require.NoError(t, err)
		if strings.HasPrefix(path, "store/engine/") {
			assert.NotRegexp(t, `ctx\.Value\(`, string(source), "%s must take that value from its request", path)
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, source, parser.SkipObjectResolution|parser.ParseComments)
		require.NoError(t, err)
		if ast.IsGenerated(file) { // protobuf registers its messages in an init function
			return nil
		}
		for _, declaration := range file.Decls {
			f, isFunction := declaration.(*ast.FuncDecl)
			assert.False(t, isFunction && f.Recv == nil && f.Name.Name == "init", "%s has an init function", path)
		}
		return nil
	})
	require.NoError(t, err)
}

// A new context value needs a reason, and a row in the table of ARCHITECTURE.md.
func TestContextValuesAreListed(t *testing.T) {
	t.Chdir(root)
	page, err := os.ReadFile("ARCHITECTURE.md")
	require.NoError(t, err)
	_, table, _ := strings.Cut(string(page), "| it crosses |")
	table, _, _ = strings.Cut(table, "\n\n")
	var listed []string
	for line := range strings.Lines(table) {
		cells := strings.Split(strings.TrimRight(line, "|\n"), "|")
		for place := range strings.SplitSeq(cells[len(cells)-1], ",") {
			listed = append(listed, strings.Trim(place, "` "))
		}
	}
	notCore := regexp.MustCompile(`^(bench|brokers|examples|integrations|internal/testing|remote|storetest)/|_test\.go$`)
	setsValue := regexp.MustCompile(`context\.WithValue\(|\) Value\(key any\) any`)
	for _, name := range repositoryPaths(t) {
		if !strings.HasSuffix(name, ".go") || notCore.MatchString(name) {
			continue
		}
		source, err := os.ReadFile(name)
		require.NoError(t, err)
		isListed := slices.ContainsFunc(listed, func(place string) bool { return strings.HasPrefix(name+"/", place+"/") })
		assert.False(t, setsValue.Match(source) && !isListed, "%s puts a value into a context", name)
	}
}

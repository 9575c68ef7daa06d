package repo_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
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

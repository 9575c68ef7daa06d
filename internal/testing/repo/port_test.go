package repo_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/port"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestEveryMarkIsExplained(t *testing.T) {
	t.Chdir(root)
	text, err := os.ReadFile("internal/port/marks.go")
	require.NoError(t, err)
	for mark := range reflect.TypeFor[port.Marks]().Fields() {
		if mark.IsExported() {
			assert.Contains(t, string(text), "\t// "+mark.Name+" ")
		}
	}
}

// The engine gets its arguments as arguments or as marks, and is wired up by its constructors.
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
			assert.NotRegexp(t, `ctx\.Value\(`, string(source), "%s must use port.Marks", path)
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

package repo_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// internalImports returns the names of the internal packages that a file imports.
func internalImports(file *ast.File) (names []string) {
	for _, imported := range file.Imports {
		if name := strings.Trim(imported.Path.Value, `"`); strings.Contains(name, "/internal/") {
			names = append(names, path.Base(name))
		}
	}
	return names
}

// internalNames returns what a part of a file names of internal packages.
func internalNames(file *ast.File, part ast.Node) (names []string) {
	for node := range ast.Preorder(part) {
		if selector, ok := node.(*ast.SelectorExpr); ok {
			if from, ok := selector.X.(*ast.Ident); ok && slices.Contains(internalImports(file), from.Name) {
				names = append(names, from.Name+"."+selector.Sel.Name)
			}
		}
	}
	return names
}

// parseBelow returns the Go files below a folder, by their names.
func parseBelow(t *testing.T, folder string) map[string]*ast.File {
	files := map[string]*ast.File{}
	for _, name := range repositoryPaths(t) {
		isWanted := !strings.HasSuffix(name, "_test.go") || strings.HasPrefix(folder, "internal/testing/")
		if strings.HasPrefix(name, folder+"/") && path.Ext(name) == ".go" && isWanted {
			file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
			require.NoError(t, err)
			files[name] = file
		}
	}
	require.NotEmpty(t, files, folder)
	return files
}

// What a backend must implement is declared in store/driver. The others prove that a backend needs nothing else.
func TestBackendsNeedNoInternalPackage(t *testing.T) {
	t.Chdir(root)
	for _, folder := range []string{"store/driver", "store/memory", "internal/testing/suites/outside"} {
		for name, file := range parseBelow(t, folder) {
			assert.Empty(t, internalImports(file), name)
		}
	}
}

// privateOptimisations are all that the engine may ask a driver for by an internal type. No guarantee depends on them.
// The finder of old snapshots only explains the built-in databases to operators, with remedies that fit no other.
var privateOptimisations = []string{
	"contended.Optimist", "contended.OptimisticDriver", "contended.Tx", "deferred.Batcher", "deferred.Comparer",
	"deferred.PredicateLocker", "deferred.Trier", "deferred.Tx", "deferred.Waiver", "inspect.OldSnapshotFinder",
	"txn.SnapshotReporter",
}

func TestEngineAsksDriversForPublicTypes(t *testing.T) {
	t.Chdir(root)
	var asked []string
	for name, file := range parseBelow(t, "store/engine") {
		isPublic := path.Dir(name) == "store/engine"
		for node := range ast.Preorder(file) {
			switch n := node.(type) {
			case *ast.TypeAssertExpr:
				if n.Type != nil {
					asked = append(asked, internalNames(file, n.Type)...)
				}
			case *ast.FuncDecl:
				if isPublic && n.Recv == nil && n.Name.IsExported() {
					assert.Empty(t, internalNames(file, n.Type), "engine.%s", n.Name)
				}
			case *ast.TypeSpec:
				if isPublic && n.Name.Name == "Options" {
					assert.Empty(t, internalNames(file, n.Type), "engine.Options")
				}
			}
		}
	}
	slices.Sort(asked)
	assert.Equal(t, privateOptimisations, slices.Compact(asked), "declare the interface of a feature in package driver")
}

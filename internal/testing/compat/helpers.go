package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/exp/apidiff"
)

// compareTestHelpers returns the changes to the library's internal packages that break the tests of released nested modules.
// Each such package keeps its path, or go mod tidy fails for the users of that module. Those in internal/testing also keep the
// names that these tests use, and the fields and methods of their types.
func compareTestHelpers(released string, before, after *api) ([]string, error) {
	imported, err := importsOfNestedTests(released, before.Path+"/internal/")
	if err != nil {
		return nil, err
	}
	var breaks []string
	for _, path := range slices.Sorted(maps.Keys(imported)) {
		old, isInLibrary := before.internal[path]
		if !isInLibrary { // it is in a nested module itself
			continue
		}
		today, exists := after.internal[path]
		switch {
		case !exists:
			breaks = append(breaks, path+": removed, but the tests of a released module import it")
		case strings.Contains(path, "/internal/testing/"):
			breaks = append(breaks, compareHelper(old, today, imported[path])...)
		}
	}
	return breaks, nil
}

func compareHelper(before, after *types.Package, usedNames []string) (breaks []string) {
	for _, change := range apidiff.Changes(before, after).Changes {
		subject, _, _ := strings.Cut(change.Message, ":")
		isUsed := slices.Contains(usedNames, subject) || strings.Contains(subject, ".")
		if !change.Compatible && isUsed && !isOnlyModelAlias(strings.Split(before.Path(), "/internal/")[0], change.Message) {
			breaks = append(breaks, fmt.Sprintf("%s: %s, but the tests of a released module import this package", before.Path(), change.Message))
		}
	}
	return breaks
}

// importsOfNestedTests returns the imports with a prefix in the test files of the nested modules, except those in internal.
// Each has the names that these files use of it.
func importsOfNestedTests(root, prefix string) (map[string][]string, error) {
	imported := map[string][]string{}
	isNested := map[string]bool{} // by folder
	err := fs.WalkDir(os.DirFS(root), ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil || name == ".":
			return err
		case name == "internal":
			return fs.SkipDir
		case entry.IsDir():
			_, err := os.Stat(filepath.Join(root, name, "go.mod"))
			isNested[filepath.FromSlash(name)] = err == nil || isNested[filepath.Dir(name)]
			return nil
		case !isNested[filepath.Dir(name)] || !strings.HasSuffix(name, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(root, name), nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for _, spec := range file.Imports {
			if path, _ := strconv.Unquote(spec.Path.Value); strings.HasPrefix(path, prefix) {
				imported[path] = append(imported[path], namesUsed(file, spec)...)
			}
		}
		return nil
	})
	return imported, err
}

// namesUsed returns what a file selects from an imported package.
func namesUsed(file *ast.File, spec *ast.ImportSpec) (names []string) {
	qualifier := filepath.Base(strings.Trim(spec.Path.Value, `"`))
	if spec.Name != nil {
		qualifier = spec.Name.Name
	}
	for node := range ast.Preorder(file) {
		if selector, ok := node.(*ast.SelectorExpr); ok && types.ExprString(selector.X) == qualifier {
			names = append(names, selector.Sel.Name)
		}
	}
	return names
}

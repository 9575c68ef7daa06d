package repo_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const errorsPage = "docs/reference/errors.md"

var errorName = regexp.MustCompile(`^(Err[A-Z]\w*|[A-Z]\w*Error)$`)

func isInPublicPackage(name string) bool {
	isPrivate := func(folder string) bool {
		return slices.Contains([]string{"internal", "testdata", "examples", "bench", "cmd"}, folder)
	}
	return path.Ext(name) == ".go" && !strings.HasSuffix(name, "_test.go") && !slices.ContainsFunc(strings.Split(name, "/"), isPrivate)
}

// errorsOf returns the exported error types and variables of a file. A type counts if it has a method Error, or is named like an
// error, as an alias is.
func errorsOf(file *ast.File) []string {
	var names []string
	for _, declaration := range file.Decls {
		switch d := declaration.(type) {
		case *ast.FuncDecl:
			if d.Recv != nil && d.Name.Name == "Error" {
				names = append(names, firstIdentifier(d.Recv.List[0].Type))
			}
		case *ast.GenDecl:
			for _, spec := range d.Specs {
				names = append(names, errorNamesOf(spec)...)
			}
		}
	}
	return slices.DeleteFunc(names, func(name string) bool { return !ast.IsExported(name) })
}

func errorNamesOf(spec ast.Spec) []string {
	var names []string
	switch s := spec.(type) {
	case *ast.TypeSpec:
		names = append(names, s.Name.Name)
	case *ast.ValueSpec:
		for _, name := range s.Names {
			if strings.HasPrefix(name.Name, "Err") {
				names = append(names, name.Name)
			}
		}
	}
	return slices.DeleteFunc(names, func(name string) bool { return !errorName.MatchString(name) })
}

func firstIdentifier(receiver ast.Expr) string {
	for node := range ast.Preorder(receiver) {
		if identifier, ok := node.(*ast.Ident); ok {
			return identifier.Name
		}
	}
	return ""
}

func TestEveryErrorIsInTheReference(t *testing.T) {
	t.Chdir(root)
	page, err := os.ReadFile(errorsPage)
	require.NoError(t, err)
	var all []string
	for _, name := range repositoryPaths(t) {
		if !isInPublicPackage(name) {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		for _, e := range errorsOf(file) {
			all = append(all, file.Name.Name+"."+e)
		}
	}
	require.Subset(t, all, []string{"once.RefusedError", "flow.ErrTimeout", "eventlog.NotQuarantinedError"})
	slices.Sort(all)
	for _, name := range slices.Compact(all) {
		assert.True(t, strings.Contains(string(page), name+"`"), "add %s to %s, with when it happens and what to do", name, errorsPage)
	}
}

package repo_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"reflect"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/port"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Marks and flags are arguments that no signature shows. Lower these numbers when you remove one, and never raise them.
const (
	maxMarks = 34 // fields of port.Marks
	maxFlags = 13 // fields of the type port.Flag
)

const insteadOfAHiddenArgument = "Pass the value as an argument instead: to an internal function, or to a method of an " +
	"interface in internal/port. If it must cross a user's wrapper, add a documented field to the public request."

func TestMarksDoNotGrow(t *testing.T) {
	assert.LessOrEqual(t, reflect.TypeFor[port.Marks]().NumField(), maxMarks, "port.Marks has a new field. "+insteadOfAHiddenArgument)
}

func TestFlagsDoNotSpread(t *testing.T) {
	t.Chdir(root)
	var flags []string
	for _, path := range repositoryPaths(t) {
		if !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		for node := range ast.Preorder(file) {
			if structure, isStruct := node.(*ast.StructType); isStruct {
				for _, name := range flagsOf(structure) {
					flags = append(flags, path+": "+name)
				}
			}
		}
	}
	require.NotEmpty(t, flags)
	assert.LessOrEqual(t, len(flags), maxFlags, "port.Flag has a new use. %s\n%s", insteadOfAHiddenArgument, strings.Join(flags, "\n"))
}

// flagsOf returns the names of the fields whose type is port.Flag, or is made of it.
func flagsOf(structure *ast.StructType) (names []string) {
	for _, field := range structure.Fields.List {
		if !strings.HasSuffix(types.ExprString(field.Type), "port.Flag") {
			continue
		}
		if len(field.Names) == 0 {
			names = append(names, "Flag")
		}
		for _, name := range field.Names {
			names = append(names, name.Name)
		}
	}
	return names
}

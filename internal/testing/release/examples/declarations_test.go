//go:build unix && releases

package examples

import (
	"bytes"
	"go/ast"
	"go/parser"
	"go/token"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A declaration is a top-level declaration of a Go file, other than an import.
type declaration struct {
	file   *ast.File
	node   ast.Decl
	names  []string // a method has the name of its type, so that they stay together
	uses   []string // names of imports and of other declarations
	isKept bool
}

// keepDeclarations returns the Go files of one folder with only the wanted declarations and all that those use.
// So the release's other tests, which share files and helpers with its examples, don't have to compile.
func keepDeclarations(files tree, isWanted func(file, name string) bool) (tree, error) {
	positions := token.NewFileSet()
	parsed := map[string]*ast.File{}
	declarationsByFile := map[string][]*declaration{}
	declarationsByName := map[string][]*declaration{} // a folder can have two packages, so a key begins with one
	var pending []*declaration
	for fileName, text := range files {
		file, err := parser.ParseFile(positions, fileName, text, parser.ParseComments)
		if err != nil {
			return nil, err
		}
		parsed[fileName] = file
		for _, node := range file.Decls {
			d := &declaration{file: file, node: node, names: declaredNames(node), uses: usedNames(file, node)}
			for _, name := range d.names {
				key := file.Name.Name + "." + name
				declarationsByName[key] = append(declarationsByName[key], d)
				if isWanted(fileName, name) {
					pending = append(pending, d)
				}
			}
			if len(d.names) > 0 {
				declarationsByFile[fileName] = append(declarationsByFile[fileName], d)
			}
		}
	}
	for i := 0; i < len(pending); i++ {
		if d := pending[i]; !d.isKept {
			d.isKept = true
			for _, name := range d.uses {
				pending = append(pending, declarationsByName[d.file.Name.Name+"."+name]...)
			}
		}
	}
	kept := tree{}
	if len(pending) == 0 {
		return kept, nil
	}
	for fileName, file := range parsed {
		declarations := declarationsByFile[fileName]
		if slices.ContainsFunc(declarations, func(d *declaration) bool { return d.isKept }) {
			kept[fileName] = eraseUnused(files[fileName], declarations)
		} else if text := keepBlankImports(files[fileName], file); text != nil {
			// Under a name of its own, it doesn't count as changed if the file's tests change.
			kept[path.Join(path.Dir(fileName), "imports_of_"+path.Base(fileName))] = text
		}
	}
	return kept, nil
}

// keepBlankImports returns a file with only its blank imports, or nil if it has none. They register drivers that the
// package's other files need.
func keepBlankImports(text []byte, file *ast.File) []byte {
	var imports []byte
	for _, spec := range file.Imports {
		if importedName(spec) == "_" {
			imports = append(imports, "\nimport _ "+spec.Path.Value...)
		}
	}
	if imports == nil {
		return nil
	}
	return slices.Concat(text[:file.Name.End()-file.FileStart], imports)
}

func declaredNames(node ast.Decl) (names []string) {
	if function, isFunction := node.(*ast.FuncDecl); isFunction {
		if function.Recv == nil {
			return []string{function.Name.Name}
		}
		for part := range ast.Preorder(function.Recv.List[0].Type) {
			if name, isName := part.(*ast.Ident); isName {
				return []string{name.Name}
			}
		}
	}
	for _, spec := range node.(*ast.GenDecl).Specs {
		switch spec := spec.(type) {
		case *ast.TypeSpec:
			names = append(names, spec.Name.Name)
		case *ast.ValueSpec:
			for _, name := range spec.Names {
				names = append(names, name.Name)
			}
		}
	}
	return names
}

// usedNames returns the names in a declaration that are neither local nor selected from something else.
func usedNames(file *ast.File, declared ast.Decl) (names []string) {
	isSelected := map[*ast.Ident]bool{}
	for node := range ast.Preorder(declared) {
		switch node := node.(type) {
		case *ast.SelectorExpr:
			isSelected[node.Sel] = true
		case *ast.Ident:
			isLocal := node.Obj != nil && node.Obj != file.Scope.Lookup(node.Name)
			if !isLocal && !isSelected[node] && node.Name != "_" {
				names = append(names, node.Name)
			}
		}
	}
	return names
}

// eraseUnused returns a file without the declarations that are not kept, and without the imports that only those use.
// It writes spaces over them, so that errors have the line numbers of the release.
func eraseUnused(text []byte, declarations []*declaration) []byte {
	text = bytes.Clone(text)
	file := declarations[0].file
	erase := func(node ast.Node) {
		for i := node.Pos() - file.FileStart; i < node.End()-file.FileStart; i++ {
			if text[i] != '\n' {
				text[i] = ' '
			}
		}
	}
	var usedByKept, usedByErased []string
	for _, d := range declarations {
		if d.isKept {
			usedByKept = append(usedByKept, d.uses...)
			continue
		}
		usedByErased = append(usedByErased, d.uses...)
		erase(d.node)
	}
	for _, node := range file.Decls {
		imports, isGeneral := node.(*ast.GenDecl)
		if !isGeneral || imports.Tok != token.IMPORT {
			break
		}
		for _, spec := range imports.Specs {
			name := importedName(spec.(*ast.ImportSpec))
			switch {
			case slices.Contains(usedByKept, name) || !slices.Contains(usedByErased, name):
			case imports.Lparen.IsValid():
				erase(spec)
			default:
				erase(imports)
			}
		}
	}
	return text
}

// pathSuffix matches the end of an import path that is not a part of the package's name, as in pgx/v5 and nats.go.
var pathSuffix = regexp.MustCompile(`(/v\d+|\.go)$`)

func importedName(spec *ast.ImportSpec) string {
	if spec.Name != nil {
		return spec.Name.Name
	}
	return path.Base(pathSuffix.ReplaceAllString(strings.Trim(spec.Path.Value, `"`), ""))
}

func TestOnlyWantedDeclarationsAndTheirHelpersAreKept(t *testing.T) {
	kept, err := keepDeclarations(tree{
		"example_test.go": []byte(`package shop_test
			import "testing"
			func Example() { other := newCart(); other.add() }
			func TestCart(*testing.T) {}`),
		"helpers_test.go": []byte(`package shop_test
			import ("fmt"; _ "embed"
				"github.com/jackc/pgx/v5"
			)
			type cart struct{}
			func newCart() *cart { return nil }
			func (*cart) add() { fmt.Println() }
			var other pgx.Tx`),
		"inside_test.go": []byte("package shop\nfunc newCart() {}"),
		"driver_test.go": []byte(`package shop; import ("os"; _ "modernc.org/sqlite"); var _ = os.Args`),
	}, func(_, name string) bool { return name == "Example" })
	require.NoError(t, err)

	words := map[string]string{}
	for name, text := range kept {
		words[name] = strings.Join(strings.Fields(string(text)), " ")
	}
	assert.Equal(t, map[string]string{
		"example_test.go": `package shop_test func Example() { other := newCart(); other.add() }`,
		"helpers_test.go": `package shop_test import ("fmt"; _ "embed" ) type cart struct{} ` +
			`func newCart() *cart { return nil } func (*cart) add() { fmt.Println() }`,
		"imports_of_driver_test.go": `package shop import _ "modernc.org/sqlite"`,
	}, words)
}

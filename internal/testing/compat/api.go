package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
)

// There are two ways to get the types of a package.
const (
	// fromCompiler is cheap for the current library, which the tests have compiled anyway.
	fromCompiler packages.LoadMode = 0
	// fromSource is cheaper for a released library, which nothing else needs to compile.
	fromSource = packages.NeedImports | packages.NeedDeps
)

// compareModules returns the incompatible changes of one module between two source trees.
// The released module is loaded in the given way.
func compareModules(released, current, module string, way packages.LoadMode) ([]string, error) {
	before, err := loadAPI(filepath.Join(released, module), way)
	if err != nil {
		return nil, err
	}
	after, err := loadAPI(filepath.Join(current, module), fromCompiler)
	if err != nil {
		return nil, err
	}
	breaks := compareModel(&before.Module, &after.Module)
	for _, change := range apidiff.ModuleChanges(&before.Module, &after.Module).Changes {
		isAlias := isOnlyAlias(change.Message) || isOnlyModelAlias(after.Path, change.Message)
		if !change.Compatible && !isAlias {
			breaks = append(breaks, before.Path+": "+change.Message)
		}
	}
	if module == "." {
		ofHelpers, err := compareTestHelpers(released, before, after)
		if err != nil {
			return nil, err
		}
		breaks = append(breaks, ofHelpers...)
	}
	slices.Sort(breaks)
	return breaks, nil
}

// An api has the packages of a module that other modules can import.
type api struct {
	apidiff.Module
	internal map[string]*types.Package // the other ones, by their paths
}

func loadAPI(dir string, way packages.LoadMode) (*api, error) {
	loaded, err := loadPackages(dir, "./...", way|packages.NeedModule)
	if err != nil {
		return nil, err
	}
	module := &api{Module: apidiff.Module{Path: loaded[0].Module.Path}, internal: map[string]*types.Package{}}
	for _, pkg := range loaded {
		switch {
		case slices.Contains(strings.Split(pkg.PkgPath, "/"), "internal"):
			module.internal[pkg.PkgPath] = pkg.Types
		case pkg.Name != "main":
			module.Packages = append(module.Packages, pkg.Types)
		}
	}
	return module, nil
}

// loadPackages returns at least one package, with its types.
func loadPackages(dir, pattern string, mode packages.LoadMode) ([]*packages.Package, error) {
	config := &packages.Config{Dir: dir, Mode: mode | packages.NeedName | packages.NeedTypes}
	if mode&fromSource != 0 {
		config.ParseFile = parseWithoutBodies(filepath.Join(dir, pattern))
	}
	loaded, err := packages.Load(config, pattern)
	if err != nil {
		return nil, err
	}
	for pkg := range packages.Postorder(loaded) { // without the bodies, some imports are unused
		if len(pkg.TypeErrors) == len(pkg.Errors) && !slices.ContainsFunc(pkg.TypeErrors, func(e types.Error) bool { return !e.Soft }) {
			pkg.Errors = nil
		}
	}
	if len(loaded) == 0 || packages.PrintErrors(loaded) > 0 {
		return nil, fmt.Errorf("%s in %s does not compile", pattern, dir)
	}
	return loaded, nil
}

// parseWithoutBodies returns a parser that empties the functions outside of one folder. An API doesn't depend on them, and checking
// their types would take most of the time.
func parseWithoutBodies(except string) func(*token.FileSet, string, []byte) (*ast.File, error) {
	kept, _ := os.Stat(except) // nil for a pattern with dots
	return func(fileSet *token.FileSet, name string, source []byte) (*ast.File, error) {
		file, err := parser.ParseFile(fileSet, name, source, parser.SkipObjectResolution)
		if folder, _ := os.Stat(filepath.Dir(name)); err != nil || os.SameFile(folder, kept) {
			return file, err
		}
		for _, declaration := range file.Decls {
			if function, ok := declaration.(*ast.FuncDecl); ok && function.Body != nil {
				function.Body.List = []ast.Stmt{&ast.ForStmt{Body: &ast.BlockStmt{}}} // a body must not end without a return
			}
		}
		return file, nil
	}
}

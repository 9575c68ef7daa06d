package main

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
)

// compareModules returns the incompatible changes of one module between two source trees.
func compareModules(released, current, module string) ([]string, error) {
	before, err := loadAPI(filepath.Join(released, module))
	if err != nil {
		return nil, err
	}
	after, err := loadAPI(filepath.Join(current, module))
	if err != nil {
		return nil, err
	}
	var breaks []string
	for _, change := range apidiff.ModuleChanges(before, after).Changes {
		if !change.Compatible && !isOnlyAlias(change.Message) {
			breaks = append(breaks, before.Path+": "+change.Message)
		}
	}
	slices.Sort(breaks)
	return breaks, nil
}

// loadAPI returns the packages of a module that other modules can import.
func loadAPI(dir string) (*apidiff.Module, error) {
	loaded, err := loadPackages(dir, "./...", packages.NeedModule)
	if err != nil {
		return nil, err
	}
	module := &apidiff.Module{Path: loaded[0].Module.Path}
	for _, pkg := range loaded {
		isInternal := slices.Contains(strings.Split(pkg.PkgPath, "/"), "internal")
		if pkg.Name != "main" && !isInternal {
			module.Packages = append(module.Packages, pkg.Types)
		}
	}
	return module, nil
}

// loadPackages returns at least one package, with its types.
func loadPackages(dir, pattern string, mode packages.LoadMode) ([]*packages.Package, error) {
	config := &packages.Config{Dir: dir, Mode: mode | packages.NeedName | packages.NeedTypes}
	loaded, err := packages.Load(config, pattern)
	if err != nil {
		return nil, err
	}
	if len(loaded) == 0 || packages.PrintErrors(loaded) > 0 {
		return nil, fmt.Errorf("%s in %s does not compile", pattern, dir)
	}
	return loaded, nil
}

// Package buildinfo finds the versions of a program and of the library in what Go has recorded of a build.
package buildinfo

import (
	"cmp"
	"runtime/debug"
	"slices"
)

const (
	libraryModule = "github.com/countersign/countersign"

	noVersion      = "(devel)" // what Go records for source that has no version
	revisionDigits = 12        // as in a pseudo-version
)

// Library returns the version of the library's module, and the folder or module of a replace directive for it. For the command
// countersign, the library is info.Main also under "go tool" in an application: Main is the module that has the package main. For
// other programs, it is a dependency.
func Library(info *debug.BuildInfo) (version, replacedBy string) {
	library := &info.Main
	if at := slices.IndexFunc(info.Deps, func(m *debug.Module) bool { return m.Path == libraryModule }); at >= 0 {
		library = info.Deps[at]
	}
	if replacement := library.Replace; replacement != nil { // the required version says nothing about the code that was built
		return cmp.Or(replacement.Version, noVersion), replacement.Path
	}
	return cmp.Or(library.Version, noVersion), ""
}

// Program returns the version of the main module, or else its commit, or else "".
func Program(info *debug.BuildInfo) string {
	if version := info.Main.Version; version != "" && version != noVersion {
		return version
	}
	revision := setting(info, "vcs.revision")
	revision = revision[:min(len(revision), revisionDigits)]
	if revision != "" && setting(info, "vcs.modified") == "true" {
		return revision + "+dirty"
	}
	return revision
}

func setting(info *debug.BuildInfo, key string) string {
	for _, s := range info.Settings {
		if s.Key == key {
			return s.Value
		}
	}
	return ""
}

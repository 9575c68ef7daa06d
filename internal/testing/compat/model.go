package main

import (
	"go/types"
	"strings"

	"golang.org/x/exp/apidiff"
)

// Some released types of package ops are aliases of those in ops/model. apidiff does not follow a type into another package: it reports
// each use as a change, and skips the fields. So isOnlyModelAlias drops those reports, and compareModel compares the types themselves.

// isOnlyModelAlias reports whether a message of apidiff says only that a type of ops is the model's type with the same name.
func isOnlyModelAlias(module, message string) bool {
	subject, change, isChanged := strings.Cut(message, ": changed from ")
	isAboutOps := strings.HasPrefix(subject, "./ops.") || strings.Contains(change, module+"/ops.")
	if !isChanged || !isAboutOps {
		return false
	}
	before, after, _ := strings.Cut(change, " to ")
	return before == strings.ReplaceAll(after, module+"/ops/model.", "")
}

// compareModel returns the incompatible changes between the released package ops and the names that ops/model declares.
func compareModel(before, after *apidiff.Module) []string {
	ops := findPackage(before, "ops")
	model := findPackage(after, "ops/model")
	if ops == nil || model == nil {
		return nil
	}
	var breaks []string
	for _, change := range apidiff.Changes(ops, model).Changes {
		name, isRemoved := strings.CutSuffix(change.Message, ": removed")
		isOnlyInOps := isRemoved && ops.Scope().Lookup(name) != nil
		if !change.Compatible && !isOnlyInOps {
			breaks = append(breaks, model.Path()+": "+change.Message)
		}
	}
	return breaks
}

// findPackage returns nil if the module has no package in the folder.
func findPackage(module *apidiff.Module, folder string) *types.Package {
	for _, pkg := range module.Packages {
		if pkg.Path() == module.Path+"/"+folder {
			return pkg
		}
	}
	return nil
}

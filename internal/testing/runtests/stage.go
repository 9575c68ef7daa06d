package main

import (
	"errors"
	"slices"
)

// A stage is a part of the tests with a make target of its own. Each test is in exactly one of
// core, modes, modules and releases. Whether it gets the race detector is a separate matter.
type stage string

const (
	core      stage = "core"     // what no other stage has, so that a new or renamed test can't fall out
	modes     stage = "modes"    // further ways to open a backend
	modules   stage = "modules"  // the nested modules
	releases  stage = "releases" // old releases, and installation
	allStages stage = "all"
)

// The whole suite runs in TestConformance, TestConcurrentConformance and TestConformanceWithOutages.
const modeTests = "^TestConformance(At|In|On|Through)"

// A share is the tests of a folder that belong to a stage, as a pattern of go test -run.
type share struct {
	stage stage
	tests string
}

// outsideCore has the tests of the top module that are not in the stage core.
var outsideCore = map[string]share{
	"store/mongo":    {modes, modeTests},
	"store/postgres": {modes, modeTests},
	"store/sqlite":   {modes, modeTests},
	// These skip their tests unless make test-clusters runs them.
	"internal/testing/harness/clusters": {modes, allTests},
	"internal/testing/suites/chaos":     {modes, allTests},
	"internal/testing/suites/shards":    {modes, allTests},

	"internal/testing/release/conversion": {releases, allTests},
	"internal/testing/release/install":    {releases, allTests},
	"internal/testing/release/traffic":    {releases, allTests},
	"internal/upgrade":                    {releases, allTests},
}

func (s *stage) String() string { return string(*s) }

func (s *stage) Set(value string) error {
	if !slices.Contains([]stage{core, modes, modules, releases, allStages}, stage(value)) {
		return errors.New("must be core, modes, modules, releases or all")
	}
	*s = stage(value)
	return nil
}

// hasModule reports whether the stage has tests in the module of a folder.
func (s *stage) hasModule(folder string) bool {
	isNested := folder != "."
	return *s == allStages || isNested == (*s == modules)
}

// filterOf returns the filter for the stage's tests of a package, or false if it has none.
func (s *stage) filterOf(p testPackage) (filter, bool) {
	if !s.hasModule(p.module) {
		return filter{}, false
	}
	other := outsideCore[p.folder]
	switch *s {
	case allStages, modules:
		return filter{}, true
	case core:
		return filter{skip: other.tests}, other.tests != allTests
	default:
		return filter{run: other.tests}, other.stage == *s
	}
}

// target returns the make target that runs the stage.
func (s *stage) target() string {
	if *s == core {
		return "test"
	}
	return "test-" + string(*s)
}

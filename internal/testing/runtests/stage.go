package main

import (
	"errors"
	"slices"
	"strings"
)

// A stage is a part of the tests with a make target of its own. Each test is in exactly one of
// core, slow, modes, modules and releases. Whether it gets the race detector is a separate matter.
type stage string

const (
	core      stage = "core"     // what no other stage has, so that a new or renamed test can't fall out
	slow      stage = "slow"     // long tests, and those of examples and tools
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

// outsideCore has the tests of the top module that are not in the stage core. A name that ends with a slash stands for the
// folders below it that have no entry.
var outsideCore = map[string][]share{
	"store/mongo":    backendShares,
	"store/postgres": backendShares,
	"store/sqlite":   backendShares,
	// These skip their tests unless make test-clusters runs them.
	"internal/testing/harness/clusters": {{modes, allTests}},
	"internal/testing/suites/chaos":     {{modes, allTests}},
	"internal/testing/suites/shards":    {{modes, allTests}},

	"internal/testing/release/": {{releases, allTests}},
	"internal/upgrade":          {{releases, allTests}},

	"cmd/countersign":                {{slow, allTests}},
	"examples/":                      {{slow, allTests}},
	"internal/testing/cost":          {{slow, allTests}},
	"internal/testing/repo/snippets": {{slow, allTests}},
	"internal/testing/runtests":      {{slow, allTests}},
	"internal/testing/suites/":       {{slow, allTests}},
	"internal/testing/tools/":        {{slow, allTests}},
	"internal/testservers":           {{slow, allTests}},
	"storetest/internal/selftest":    {{slow, allTests}},

	"conformance":           {{slow, "^Test(LogSchemasRefuseUnknown|SchemaRefusesMissing)"}},
	"eventlog/rules":        {{slow, "^TestObserverRulesInRandomHistories"}},
	"internal/cron":         {{slow, "^TestTicksFollowTheOracle"}},
	"internal/jsonschema":   {{slow, "^TestValidateBoundsTheWork"}},
	"internal/testing/repo": {{slow, "^TestUsersCompileNoGenerics"}},

	// What takes too long for the race detector is slow without it too.
	"countersigntest": {{slow, withoutRace["countersigntest"]}},
	"flow":            {{slow, withoutRace["flow"]}},
	"occurrence":      {{slow, withoutRace["occurrence"]}},
	"once":            {{slow, withoutRace["once"]}},
	"ops":             {{slow, withoutRace["ops"]}},
	"ops/command":     {{slow, withoutRace["ops/command"]}},
	"ops/console":     {{slow, withoutRace["ops/console"]}},
	"relay":           {{slow, withoutRace["relay"]}},
	"store/engine":    {{slow, withoutRace["store/engine"]}},
}

var backendShares = []share{{modes, modeTests}, {slow, "^Test(Crash|Killed|ManyProcesses|PageOf|Plans|Statements)"}}

// slowWithRace has more tests of the stage slow. Unlike those that outsideCore names for the same folders, they get the race detector.
var slowWithRace = map[string]string{
	"countersigntest": "^TestCrashFlows",
	"eventlog":        "^TestTxObserverInRandomHistories",
	"occurrence":      "^Test(PausedWorker|JobThatKills)",
	"once":            "^Test(FreshAndBusy|SQLiteCommitsNoPart|In[A-Z])",
	"store/engine":    "^Test(VerifyAcceptsFlowsThatChange|ManyRelays|AThousandIdle|QueuesTakeTurns)",
	"store/mongo":     "^Test(ClaimsForRemote|WritersOfABusyOwner|RandomlyLost)",
	"store/postgres": "^Test(ClaimsForRemote|WritersOfABusyOwner|Bodies.*InOppositeOrders|ServiceWithoutASuperuser|RelayBesideABackup|" +
		".*AnOutdatedCache|DeferredRecordGets|KeptPlans|TakersOfNewJobs|ManyOpen|PodThatFreezes)",
}

func sharesOf(folder string) []share {
	shares := listedSharesOf(folder)
	if tests, ok := slowWithRace[folder]; ok {
		return append(slices.Clone(shares), share{slow, tests})
	}
	return shares
}

// listedSharesOf returns the shares that outsideCore has for a folder.
func listedSharesOf(folder string) []share {
	if shares, ok := outsideCore[folder]; ok {
		return shares
	}
	for parent, shares := range outsideCore {
		if strings.HasSuffix(parent, "/") && strings.HasPrefix(folder, parent) {
			return shares
		}
	}
	return nil
}

// patternOf returns a pattern for the tests of all shares, or "" if there are none.
func patternOf(shares []share) string {
	var patterns []string
	for _, s := range shares {
		patterns = append(patterns, s.tests)
	}
	return strings.Join(patterns, "|")
}

func (s *stage) String() string { return string(*s) }

func (s *stage) Set(value string) error {
	if !slices.Contains([]stage{core, slow, modes, modules, releases, allStages}, stage(value)) {
		return errors.New("must be core, slow, modes, modules, releases or all")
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
	switch *s {
	case allStages, modules:
		return filter{}, true
	case core:
		others := patternOf(sharesOf(p.folder))
		return filter{skip: others}, others != allTests
	}
	own := slices.DeleteFunc(slices.Clone(sharesOf(p.folder)), func(other share) bool { return other.stage != *s })
	return filter{run: patternOf(own)}, len(own) > 0
}

// target returns the make target that runs the stage.
func (s *stage) target() string {
	if *s == core {
		return "test"
	}
	return "test-" + string(*s)
}

package main

import (
	"cmp"
	"errors"
	"slices"
)

const (
	allTests = "."
	// longBackendTests leaves TestConcurrentConformance and the backend's own tests to the detector.
	longBackendTests = "^Test(Conformance|Crash|Killed|Driver|ManyProcesses|PageOf|Plans|Statements)"
)

// withoutRace names the tests of each folder that run without the race detector, as a pattern of
// go test -run. All other tests run with it, so a new package or test can't be forgotten.
var withoutRace = map[string]string{
	// These count allocations, which the detector changes.
	"internal/jsonschema":   allTests,
	"internal/jsonvalue":    allTests,
	"internal/testing/cost": allTests,

	// These have no concurrent code.
	"ack/rules":                          allTests,
	"conformance":                        allTests,
	"durable/rules":                      allTests,
	"eventlog/rules":                     allTests,
	"receipt/rules":                      allTests,
	"internal/cron":                      allTests,
	"internal/testing/compat":            allTests,
	"internal/testing/compat/wireformat": allTests,
	"internal/testing/repo":              allTests,

	// These make one request after another, many of them or on many rows. Smaller tests of the same code have the detector.
	"cmd/countersign": "^Test(Erase|WhatIsFound|OperatorsType|Status|Cancel|Scan|OutboxMessage|UnfinishedJob|JSON|DryRuns|ActionsOnAll|HalfApplied|Import)",
	"countersigntest": "^Test(FlowThatContinuesForEver|FlowThatNeedsAPerson|RunFlowsForAllows)",
	"flow":            "^Test(FlowAtItsLimit|TimeoutFiresIfTheLimit|FlowHasALimitOfEntries|LargeRound|ContinueBehindSince|FirstRoundOfSmall|BacklogOfSignals|CheckFindsEachOfSeveral)",
	"ops":             "^Test(SignalsThatCannotBeSent|ErasureFindsTheRest|JobsOfAllTenants|StatusWarnsOfALargeRound|OldestJobIsFound|OneErasureTakesAll|OldStepsAreFound|StoryOfManyRounds)",
	"ops/command":     "^TestListOfARareError",
	"ops/console":     "^Test(.*WhenGroupingHasStopped|PayloadsNeedTheirRight|EveryRouteChecks|EveryLinkLeads|Preview(ThatIsTooLarge|OfLongIDs)|ListFindsAnErrorBehind)",
	"store/engine":    "^Test(NoJobIsHiddenForGood|LargePagesLoseNoEvent|MessagesBesideAnOldSnapshot|LongFlowIsErased|VerifyAcceptsEveryIndex|VerifyFindsDamage|CostOf|SnapshotBehind|UpkeepReadsLarge|StoredSizeOfALongFlow|LongFlowMoves|ReturningJobs|ManyKindsShare)",
	"store/memory":    "^TestConformance$/^(results|values)$",

	// These spend their time in other processes, or have tests only for other make targets.
	"bench":                               allTests,
	"brokers/natsjetstream":               "^TestKilled",
	"brokers/pubsub":                      "^TestKilled",
	"brokers/sqs":                         "^TestKilled",
	"examples/consumer":                   allTests,
	"examples/mysql":                      allTests,
	"examples/quickstart":                 allTests,
	"examples/tenants":                    allTests,
	"examples/worker":                     allTests,
	"internal/testing/suites/browser":     allTests,
	"internal/testing/suites/chaos":       allTests,
	"internal/testing/suites/endtoend":    allTests,
	"internal/testing/release/conversion": allTests,
	"internal/testing/release/install":    allTests,
	"internal/testing/release/traffic":    allTests,
	"internal/testing/suites/shards":      allTests,
	"internal/testing/suites/tutorial":    allTests,
	"internal/upgrade":                    allTests,
	"observe/checks":                      allTests,
	"observe/checks/traces":               allTests,
	"once":                                "^TestKilled",
	"remote/internal/chaos":               allTests,
	"remote/internal/faults":              allTests,

	// The first spends its time in other processes, the next two in many hours of idle polls, and the others in thousands of jobs
	// that only the worker's pace decides on. The other tests of gathering run with the detector.
	"occurrence": "^Test(Killed|JobHasItsOwnTimeoutAndBackoff|FunctionThatCannotBeginCostsNoAttempt|PausesDoNotSlow|BusyWorkerAllowsFor)",

	// The first spends its time in other processes, and the others in many hours of polls.
	"relay": "^Test(Killed|TroubledKindsDelayNoOthers|BrokerCanBeAwayForADay)",

	// A build with the detector lacks this driver. The same tests have the detector with two other drivers.
	"integrations/gorm": "./^mattn",

	// The detector finds a race in watermill-nats 2.1.3: its subscriber closes a channel without waiting
	// for the goroutines that send on it. TestSource runs the same cases with the detector.
	"brokers/watermill": "^Test(Killed|SourceOnNATS)",

	// These repeat, at length, code that other tests run with the detector.
	"examples/bbolt":                                 allTests,
	"internal/testing/suites/differential":           "^Test(StoresHoldTheSame$|MongoErasesManyRecords|BadExportsAreCheap|ErasureTakesAllOf|NumbersAgree|ReasonsAgree)",
	"internal/testing/suites/simulation":             "^Test(Simulation|SeedIsReproduced|PlantedFaultsAreFound|MissingGuardsAreFound|MissingRulesAreFound)$",
	"internal/testing/suites/simulation/flows":       "^Test(Simulation|SeedIsReproduced|MissingRulesAreFound)$",
	"internal/testing/suites/wrongclock":             allTests,
	"internal/testing/suites/sqlitedrivers/beside":   allTests,
	"internal/testing/suites/sqlitedrivers/glebarez": allTests,
	"internal/testing/suites/sqlitedrivers/mattn":    allTests,
	"internal/testing/suites/sqlitedrivers/ncruces":  allTests,
	"remote/internal/conformance":                    allTests,
	"store/mongo":                                    longBackendTests,
	"store/postgres":                                 longBackendTests,
	"store/sqlite":                                   longBackendTests,
	"storetest":                                      allTests,
	"storetest/internal/selftest":                    "^Test(.*Mutant|EveryDamage|Replay|LoggedSeed|BrokenDrivers|GoodStore|NarrowStores|Differ|CrashLadder|FixturesAreRead|SummaryIsPrinted)",
}

// longest are the folders whose tests take longest, in that order. They start first, so that no
// core is idle at the end.
var longest = []string{
	"store/mongo", "store/postgres", "occurrence", "store/sqlite", "storetest/internal/selftest", "internal/upgrade", "relay",
	"remote/internal/chaos", "remote/internal/conformance", "remote/internal/faults",
	"internal/testing/release/install", "internal/testing/suites/tutorial", "internal/testing/suites/differential", "once", "internal/testing/cost",
	"cmd/countersign", "internal/testing/suites/simulation", "examples/quickstart", "internal/testing/release/conversion",
	"store/engine", "store/memory", "internal/testservers", "eventlog", "examples/tenants", "examples/shop", "ops/console",
	"examples/bbolt", "examples/consumer", "brokers/natsjetstream",
}

// earlyFolders is how many of the longest are compiled before all others.
const earlyFolders = 3

// A raceMode is a value of the flag -race.
type raceMode string

const (
	raceAsPlanned raceMode = "planned"
	raceOnly      raceMode = "only"
	raceRest      raceMode = "rest"
	raceOff       raceMode = "off"
)

func (m *raceMode) String() string { return string(*m) }

func (m *raceMode) Set(value string) error {
	if !slices.Contains([]raceMode{raceAsPlanned, raceOnly, raceRest, raceOff}, raceMode(value)) {
		return errors.New("must be planned, only, rest or off")
	}
	*m = raceMode(value)
	return nil
}

// planJobs returns the jobs of a stage, in the order in which they start. If a package has two,
// one runs the pattern that the other skips. Only all stages together can have the race detector,
// because go test can't intersect two patterns.
func planJobs(packages []testPackage, s stage, mode raceMode) []job {
	var jobs []job
	for _, p := range packages {
		if mode == raceOff {
			if tests, ok := s.filterOf(p); ok {
				jobs = append(jobs, job{testPackage: p, filter: tests})
			}
			continue
		}
		pattern := withoutRace[p.folder]
		if mode == raceRest {
			if pattern != "" {
				jobs = append(jobs, job{testPackage: p, filter: filter{run: pattern}, hasRace: true})
			}
			continue
		}
		if !p.hasTests {
			pattern = allTests
		}
		if pattern != "" && mode != raceOnly {
			jobs = append(jobs, job{testPackage: p, filter: filter{run: pattern}})
		}
		if pattern != allTests {
			jobs = append(jobs, job{testPackage: p, filter: filter{skip: pattern}, hasRace: true})
		}
	}
	slices.SortStableFunc(jobs, func(a, b job) int { return cmp.Compare(rank(a.folder), rank(b.folder)) })
	if s == core { // somebody waits for it, so the quick packages come first
		firstQuick := max(0, slices.IndexFunc(jobs, func(j job) bool { return rank(j.folder) == len(longest) }))
		jobs = slices.Concat(jobs[firstQuick:], jobs[:firstQuick])
	}
	return jobs
}

// withoutCore leaves the tests of the stage core out of those jobs that lack the race detector.
func withoutCore(jobs []job) (rest []job) {
	for _, j := range jobs {
		switch others := patternOf(listedSharesOf(j.folder)); {
		case j.hasRace || j.module != "." || others == allTests:
			rest = append(rest, j)
		case others != "":
			j.filter.run = others
			rest = append(rest, j)
		}
	}
	return rest
}

func rank(folder string) int {
	if i := slices.Index(longest, folder); i >= 0 {
		return i
	}
	return len(longest)
}

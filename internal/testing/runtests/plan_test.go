package main

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const root = "../../.."

func TestJobsOfAPackageAreComplements(t *testing.T) {
	unlisted := testPackage{module: ".", folder: "new", hasTests: true}
	plain := testPackage{module: ".", folder: "conformance", hasTests: true}
	split := testPackage{module: ".", folder: "store/mongo", hasTests: true}
	for mode, want := range map[raceMode][]job{
		raceAsPlanned: {
			{split, filter{run: longBackendTests}, false},
			{split, filter{skip: longBackendTests}, true},
			{unlisted, filter{}, true},
			{plain, filter{run: allTests}, false},
		},
		raceOnly: {{split, filter{skip: longBackendTests}, true}, {unlisted, filter{}, true}},
		raceRest: {{split, filter{run: longBackendTests}, true}, {plain, filter{run: allTests}, true}},
		raceOff:  {{split, filter{}, false}, {unlisted, filter{}, false}, {plain, filter{}, false}},
	} {
		assert.Equal(t, want, planJobs([]testPackage{unlisted, plain, split}, allStages, mode), mode)
	}
}

func runs(j job, test string) bool {
	matches := func(pattern string) bool { return regexp.MustCompile(pattern).MatchString(test) }
	isSkipped := j.filter.skip != "" && matches(j.filter.skip)
	return matches(j.filter.run) && !isSkipped
}

// stagesOf returns the stages that run a test.
func stagesOf(module, folder, test string) []stage {
	var found []stage
	for _, s := range []stage{core, slow, modes, modules, releases} {
		for _, j := range planJobs([]testPackage{{module: module, folder: folder, hasTests: true}}, s, raceOff) {
			if runs(j, test) {
				found = append(found, s)
			}
		}
	}
	return found
}

func foldersOutsideCore() []string {
	return slices.AppendSeq(slices.Collect(maps.Keys(outsideCore)), maps.Keys(slowWithRace))
}

func TestEachTestIsInOneStage(t *testing.T) {
	assert.Equal(t, []stage{core}, stagesOf(".", "new", "TestNew"))
	assert.Equal(t, []stage{modules}, stagesOf("brokers/new", "brokers/new", "TestNew"))
	assert.Equal(t, []stage{core}, stagesOf(".", "store/postgres", "TestRenamed"))
	assert.Equal(t, []stage{modes}, stagesOf(".", "store/postgres", "TestConformanceThroughNew"))
	assert.Equal(t, []stage{releases}, stagesOf(".", "internal/upgrade", "TestNew"))
	assert.Equal(t, []stage{slow}, stagesOf(".", "examples/new", "TestNew"))
	for _, folder := range foldersOutsideCore() {
		assert.DirExists(t, filepath.Join(root, folder))
		if strings.HasSuffix(folder, "/") {
			continue
		}
		var all []stage
		for _, test := range testsOf(t, folder) {
			found := stagesOf(".", folder, test)
			assert.Len(t, found, 1, "%s %s", folder, test)
			all = append(all, found...)
		}
		for _, share := range sharesOf(folder) {
			assert.Contains(t, all, share.stage, "%s has no test that matches %s", folder, share.tests)
		}
	}
}

func TestRunAfterCoreHasAllOtherTestsOnce(t *testing.T) {
	for _, folder := range foldersOutsideCore() {
		rest := withoutCore(planJobs([]testPackage{{module: ".", folder: folder, hasTests: true}}, allStages, raceAsPlanned))
		for _, test := range testsOf(t, folder) {
			running := slices.DeleteFunc(slices.Clone(rest), func(j job) bool { return !runs(j, test) })
			if stagesOf(".", folder, test)[0] == core {
				assert.False(t, slices.ContainsFunc(running, func(j job) bool { return !j.hasRace }), "%s %s", folder, test)
			} else {
				assert.Len(t, running, 1, "%s %s", folder, test)
			}
		}
	}
	nested := planJobs([]testPackage{{module: "bench", folder: "bench", hasTests: true}}, allStages, raceAsPlanned)
	assert.Equal(t, nested, withoutCore(nested))
}

func TestCoreBeginsWithQuickPackages(t *testing.T) {
	jobs := planJobs([]testPackage{{module: ".", folder: "store/mongo"}, {module: ".", folder: "new"}}, core, raceOff)
	require.Len(t, jobs, 2)
	assert.Equal(t, "new", jobs[0].folder)
}

func TestCoreHasTheWholeSuiteOnEachBackend(t *testing.T) {
	for folder, tests := range map[string][]string{
		"store/memory":   {"TestConformance"},
		"store/sqlite":   {"TestConformance", "TestConcurrentConformance"},
		"store/postgres": {"TestConformance", "TestConcurrentConformance", "TestConformanceWithOutages"},
		"store/mongo":    {"TestConformance", "TestConcurrentConformance", "TestConformanceWithOutages"},
	} {
		assert.Subset(t, testsOf(t, folder), tests, folder)
		for _, test := range tests {
			assert.Equal(t, []stage{core}, stagesOf(".", folder, test), "%s %s", folder, test)
		}
	}
}

// testsOf returns the names of the tests in a folder of the repository.
func testsOf(t *testing.T, folder string) []string {
	files, err := filepath.Glob(filepath.Join(root, folder, "*_test.go"))
	require.NoError(t, err)
	declaration := regexp.MustCompile(`(?m)^func (Test\w+)\(t `)
	var names []string
	for _, file := range files {
		source, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, match := range declaration.FindAllSubmatch(source, -1) {
			names = append(names, string(match[1]))
		}
	}
	return names
}

func TestPlanNamesFoldersThatExist(t *testing.T) {
	for _, folder := range slices.AppendSeq(slices.Clone(longest), maps.Keys(withoutRace)) {
		assert.DirExists(t, filepath.Join(root, folder))
	}
}

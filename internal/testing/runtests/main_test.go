package main

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func testFile(tests string) *fstest.MapFile {
	return &fstest.MapFile{Data: []byte(`package p; import ("os"; "testing"); var _ = os.Exit; ` + tests)}
}

// runSample tests the matching folders of a small module.
func runSample(t *testing.T, match string, race raceMode) (string, error) {
	return runSampleWith(t, options{stage: allStages, match: *regexp.MustCompile(match), race: race})
}

func runSampleWith(t *testing.T, opts options) (string, error) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.CopyFS(".", fstest.MapFS{
		"go.mod":            {Data: []byte("module sample\ngo 1.26\n")},
		"broken/p.go":       {Data: []byte("package p; var _ = missing")},
		"exits/p_test.go":   testFile(`func TestExits(t *testing.T) { t.Log("last words"); os.Exit(3) }`),
		"fails/p_test.go":   testFile(`func TestFails(t *testing.T) { t.Error("wrong sum") }; func TestGood(t *testing.T) { t.Log("noise") }`),
		"working/p_test.go": testFile(`func TestGood(t *testing.T) {}; func TestSkips(t *testing.T) { t.Log("noise"); t.Skip("no server") }`),
	}))
	opts.modules = []string{"./"}
	opts.omit = *regexp.MustCompile("^$")
	opts.eventFile = "events.json"
	opts.target = "test"
	var out strings.Builder
	err := run(t.Context(), &out, opts)
	return out.String(), err
}

func TestAllFailuresAndSkipsAreShown(t *testing.T) {
	out, err := runSample(t, "", raceOff)
	require.ErrorIs(t, err, errTestsFailed, out)
	assert.Contains(t, out, "undefined: missing")
	assert.Contains(t, out, "last words")
	assert.Regexp(t, `--- FAIL: TestFails .*\n    p_test.go:1: wrong sum\nFAIL\n`, out)
	assert.Contains(t, out, "ok  \tsample/working")
	assert.Contains(t, out, "\n    1  no server\n")
	assert.Contains(t, out, "\n  fails: TestFails\n      make test MATCH='^fails$' RUN='^(TestFails)$'\n")
	assert.Contains(t, out, "\n  broken: (the whole package)\n      make test MATCH='^broken$'\n")
	assert.Contains(t, out, "2 passed, 3 failed, 1 skipped")
	assert.NotContains(t, out, "noise")

	events, err := os.ReadFile("events.json")
	require.NoError(t, err)
	assert.Contains(t, string(events), `"Action":"fail","Package":"sample/fails","Test":"TestFails"`)
	assert.Contains(t, string(events), `"Action":"skip","Package":"sample/working","Test":"TestSkips"`)
}

func TestMissingRaceDetectorIsNamed(t *testing.T) {
	t.Setenv("CGO_ENABLED", "0")
	if checkRaceDetector(t.Context()) == nil {
		t.Skip("the race detector of this system needs no cgo")
	}
	out, err := runSample(t, "working", raceAsPlanned)
	require.NoError(t, err, out)
	assert.Contains(t, out, "\nNot run: the race detector: ")
	assert.Contains(t, out, "1 passed, 0 failed")

	_, err = runSample(t, "working", raceOnly)
	assert.ErrorContains(t, err, "-race")
}

func TestStageNamesTheOthers(t *testing.T) {
	opts := options{stage: core, match: *regexp.MustCompile("fails"), tests: "^TestGood$", race: raceOff}
	out, err := runSampleWith(t, opts)
	require.NoError(t, err, out)
	assert.Contains(t, out, "\nNot run: make test-slow test-modes test-modules test-releases race. To run all stages: make test-all\n1 passed, 0 failed")

	opts.race = raceAsPlanned
	_, err = runSampleWith(t, opts)
	assert.EqualError(t, err, "a single stage needs -race off")
}

func TestRunWithoutPackagesFails(t *testing.T) {
	_, err := runSample(t, "misspelt", raceOff)
	assert.EqualError(t, err, "no package to test")
}

package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const events = `
{"Action":"output","Package":"shop/jobs","Test":"TestCrash","Output":"    crash_test.go:10: seed 1\n"}
{"Action":"output","Package":"shop/jobs","Test":"TestQuick","Output":"    quick_test.go:7: another test's message\n"}
{"Action":"output","Package":"shop/jobs","Test":"TestCrash","Output":"    crash_test.go:12: slow\n"}
{"Action":"output","Package":"shop/jobs","Test":"TestCrash","Output":"--- SKIP: TestCrash (0.00s)\n"}
{"Action":"skip","Package":"shop/jobs","Test":"TestCrash"}
{"Action":"pass","Package":"shop/jobs","Test":"TestQuick"}
{"Action":"output","Package":"shop/flows","Test":"TestBacklog","Output":"    backlog_test.go:3: slow\n"}
{"Action":"skip","Package":"shop/flows","Test":"TestBacklog"}
{"Action":"skip","Package":"shop/store","Test":"TestEachBackend/mongo"}
{"Action":"pass","Package":"shop/store","Test":"TestEachBackend"}
{"Action":"skip","Package":"shop/untested"}
`

func TestSummaryCountsEachReason(t *testing.T) {
	reasons, err := readReasons(strings.NewReader(events))
	require.NoError(t, err)
	assert.Equal(t, "    2 skipped: slow\n    1 skipped: no reason given\n", formatSummary(reasons))
}

func TestArgumentsRunOnlySkippedTopLevelTests(t *testing.T) {
	reasons, err := readReasons(strings.NewReader(events))
	require.NoError(t, err)
	assert.Equal(t, "-run=^(TestBacklog|TestCrash)$ shop/flows shop/jobs", formatArguments(reasons))
}

// If it were ignored, the tests behind the damage would silently leave CI.
func TestDamagedEventsAreAnError(t *testing.T) {
	_, err := readReasons(strings.NewReader(`{"Action":"sk` + events))
	assert.Error(t, err)
}

package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFleetChartShowsTheMeasuredThroughput(t *testing.T) {
	docs := copyOfDocs(t)
	onlyRiver := backlogTable
	onlyRiver.rows = []row{fleetRiver.backlog()}
	require.NoError(t, updateDocs(docs, []table{onlyRiver}, results{
		{"fleet/Backlog/river/pods=1", "of-ideal", 1},
		{"fleet/Backlog/river/pods=8", "of-ideal", 1},
		{"fleet/Backlog/river/pods=32", "of-ideal", 0.25}, // as much work as eight pods
	}))
	assert.Contains(t, readFile(t, docs, fleetChartFile), `<polyline class="second" points="69.3,328.5 218.5,276.0 730.0,276.0"/>`)
}

func TestStallThatWasCutShortIsALowerBound(t *testing.T) {
	const benchmark = "fleet/Frozen/jobs/pods=8"
	for gaveUp, want := range []string{"10.0", "more than 10.0"} {
		got, err := fleetJobs.frozen().cells[0](results{{benchmark, "stall-s", 10}, {benchmark, "gave-up", float64(gaveUp)}})
		require.NoError(t, err)
		assert.Equal(t, want, got)
	}
}

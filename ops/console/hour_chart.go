package console

import (
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/inspect"
)

// An hourChart has a stacked bar for each bucket of the last hour. The server draws it, so it needs no script. Its
// coordinates go from 0 to chartSize, and the browser stretches them.
type hourChart struct {
	Top    string        // the number of jobs at the upper edge
	Bucket time.Duration // the time of one bar
	Bars   []chartBar    // without the empty ones
}

type chartBar struct {
	Title  string
	Blocks []chartBlock
}

type chartBlock struct {
	X, Y, Height int
	Tone         tone
}

const (
	barPitch       = 10 // the template makes a bar 8 wide
	chartSize      = barPitch * inspect.OutcomeBuckets
	minBlockHeight = 10 // so that one failure shows among thousands of jobs
)

// chartSeries are in the order of a bar, from below.
var chartSeries = []struct {
	outcome inspect.Outcome
	word    string
	tone    tone
}{{inspect.Completed, "completed", good}, {inspect.Cancelled, "cancelled", neutral}, {inspect.Failed, "failed", bad}}

func newHourChart(counts *inspect.OutcomeCounts, since time.Time, period time.Duration) hourChart {
	var heights [inspect.OutcomeBuckets]int
	var highest int
	for i := range heights {
		for outcome := range counts {
			heights[i] += counts[outcome].Buckets[i]
		}
		highest = max(highest, heights[i])
	}
	top := roundUpForAxis(float64(highest))
	chart := hourChart{Top: formatNumber(int(top)), Bucket: period / inspect.OutcomeBuckets}
	for i, height := range heights {
		if height > 0 {
			chart.Bars = append(chart.Bars, newChartBar(counts, i, top, since.Add(time.Duration(i)*chart.Bucket)))
		}
	}
	return chart
}

func newChartBar(counts *inspect.OutcomeCounts, bucket int, top float64, start time.Time) chartBar {
	var bar chartBar
	var clauses []string
	y := chartSize
	for _, s := range chartSeries {
		series := &counts[s.outcome]
		jobs := series.Buckets[bucket]
		if jobs == 0 {
			continue
		}
		height := max(int(math.Round(float64(jobs)/top*chartSize)), minBlockHeight)
		y -= height
		bar.Blocks = append(bar.Blocks, chartBlock{X: bucket*barPitch + 1, Y: y, Height: height, Tone: s.tone})
		clauses = append(clauses, formatOutcomes(jobs, series.IsPartial)+" "+s.word)
	}
	bar.Title = fmt.Sprintf("From %s UTC: %s", start.UTC().Format(time.TimeOnly), strings.Join(clauses, ", "))
	return bar
}

// roundUpForAxis returns the smallest number from n on that has only one digit other than 0.
func roundUpForAxis(n float64) float64 {
	n = max(n, 1)
	unit := math.Pow10(int(math.Log10(n)))
	return math.Ceil(n/unit) * unit
}

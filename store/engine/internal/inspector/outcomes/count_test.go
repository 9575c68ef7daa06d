package outcomes

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sort"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	start    = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	checkout = jobstep.FlowTrigger("checkout")
)

// A fakeIndex is a due index of a million jobs that takes no time to write. Like most drivers, it ignores Until.
type fakeIndex struct {
	driver.Reader
	ends     map[dueRange][]time.Duration // after start, sorted; a job's number is its place plus 1
	failFrom time.Duration                // flows that end from then on have failed; 0 is never
	rows     int
}

func (f *fakeIndex) Read(_ context.Context, reads ...*driver.Read) error {
	for _, read := range reads {
		typed := table.Typed(schema.OccurrenceTable, *read)
		for i := range read.LookUps.Len() {
			values := read.LookUps.Row(i)
			r := dueRange{schema.QueueTriggerKey{Queue: values[0].(int64), Trigger: values[1].(string)}, schema.Phase(values[2].(int64))}
			after := position{values[3].(int64), uint64(values[4].(int64))}
			ends := f.ends[r]
			positionOf := func(n int) position { return position{start.Add(ends[n]).UnixMicro(), uint64(n + 1)} }
			first := sort.Search(len(ends), func(n int) bool { return positionOf(n).compare(after) > 0 })
			for taken := range min(read.Limit, len(ends)-first) {
				n := first + taken
				if read.Descending {
					n = len(ends) - 1 - taken
				}
				row := r.lookUp(positionOf(n))
				if f.failFrom > 0 && ends[n] >= f.failFrom {
					row.LastError = "no credit"
				}
				table.Expect(typed, row)
				f.rows++
			}
		}
		read.Found = typed.Found
	}
	return nil
}

func (f *fakeIndex) add(queue int, trigger string, phase schema.Phase, ends []time.Duration) {
	if f.ends == nil {
		f.ends = map[dueRange][]time.Duration{}
	}
	f.ends[dueRange{schema.QueueTriggerKey{Queue: int64(queue), Trigger: trigger}, phase}] = ends
}

func tenant(queue int) countersign.Scope {
	return countersign.Namespace{EventStore: "shop", Name: fmt.Sprint(queue)}.Scope()
}

// count counts the hour after start, and checks the budget.
func (f *fakeIndex) count(t *testing.T, tenants int, triggers ...string) inspect.OutcomeReport {
	t.Helper()
	queues := map[countersign.Scope]int64{}
	req := inspect.CountOutcomes{Since: start, Until: start.Add(time.Hour), StreakLength: 10}
	for queue := range tenants {
		queues[tenant(queue)] = int64(queue)
		for _, trigger := range triggers {
			req.Triggers = append(req.Triggers, inspect.QueueTrigger{Scope: tenant(queue), Trigger: trigger})
		}
	}
	report, err := Count(t.Context(), f, queues, req)
	require.NoError(t, err)
	assert.LessOrEqual(t, tenants+f.rows, maxRows)
	assert.Len(t, req.Triggers, len(report.Counts)+len(report.Skipped))
	return report
}

// sum returns the series of a kind for all tenants that were read, and its total.
func sum(report inspect.OutcomeReport, trigger string, outcome inspect.Outcome) (all inspect.OutcomeSeries, total float64) {
	for key, counts := range report.Counts {
		if key.Trigger != trigger || counts == nil {
			continue
		}
		all.IsEstimate = all.IsEstimate || counts[outcome].IsEstimate
		all.IsPartial = all.IsPartial || counts[outcome].IsPartial
		for i, n := range counts[outcome].Buckets {
			all.Buckets[i] += n
			total += n
		}
	}
	return all, total
}

// scattered returns random times for batches of jobs that end together.
func scattered(random *rand.Rand, jobs, batch int, from, length time.Duration) []time.Duration {
	ends := make([]time.Duration, 0, jobs)
	for range jobs / batch {
		ends = append(ends, slices.Repeat([]time.Duration{from + time.Duration(random.Int64N(int64(length)))}, batch)...)
	}
	slices.Sort(ends)
	return ends
}

func newRandom() *rand.Rand { return rand.New(rand.NewPCG(1, 2)) }

func TestEstimatesFollowTheShapeOfTheLoad(t *testing.T) {
	random := newRandom()
	every := func(interval time.Duration, jobs int, length time.Duration) (ends []time.Duration) {
		for from := time.Duration(0); from < time.Hour; from += interval {
			ends = append(ends, scattered(random, jobs, 1, from, length)...)
		}
		return ends
	}
	for _, load := range []struct {
		name      string
		ends      []time.Duration
		tolerance float64
	}{
		{"steady", scattered(random, 1_000_000, 1, 0, time.Hour), 0.1},
		{"steady, in batches", scattered(random, 1_000_000, 20, 0, time.Hour), 0.3},
		{"just above the budget", scattered(random, 25_000, 1, 0, time.Hour), 0.1},
		{"one import", scattered(random, 200_000, 1, 17*time.Minute, 90*time.Second), 0.3},
		{"has just begun", scattered(random, 100_000, 1, 58*time.Minute, 2*time.Minute), 0.3},
		{"a burst every five minutes", every(5*time.Minute, 5_000, 10*time.Second), 0.5},
		{"a burst in each minute", every(time.Minute, 1_000, 5*time.Second), 0.5},
	} {
		t.Run(load.name, func(t *testing.T) {
			index := &fakeIndex{}
			index.add(0, "mail", schema.Completed, load.ends)
			index.add(0, "mail", schema.Quarantined, scattered(random, 7, 1, 0, time.Hour))
			report := index.count(t, 1, "mail")
			completed, total := sum(report, "mail", inspect.Completed)
			t.Logf("%.0f for %d jobs, from %d rows", total, len(load.ends), index.rows)
			assert.True(t, completed.IsEstimate)
			assert.InEpsilon(t, len(load.ends), total, load.tolerance)

			failed, total := sum(report, "mail", inspect.Failed)
			assert.Equal(t, 7.0, total)
			assert.False(t, failed.IsEstimate || failed.IsPartial)
		})
	}
}

func TestTenThousandJobsAreCountedExactly(t *testing.T) {
	ends := scattered(newRandom(), 10_000, 100, 0, time.Hour)
	var want inspect.OutcomeSeries
	for _, end := range ends {
		want.Buckets[end/time.Minute]++
	}
	index := &fakeIndex{}
	index.add(0, "mail", schema.Completed, slices.Concat([]time.Duration{-time.Microsecond}, ends, []time.Duration{time.Hour + time.Microsecond}))
	got, _ := sum(index.count(t, 1, "mail"), "mail", inspect.Completed)
	assert.Equal(t, want, got)
}

func TestJobsWithOneTimeGiveALowerBound(t *testing.T) {
	index := &fakeIndex{}
	index.add(0, "mail", schema.Completed, scattered(newRandom(), 50_000, 50_000, 0, time.Hour))
	completed, total := sum(index.count(t, 1, "mail"), "mail", inspect.Completed)
	assert.True(t, completed.IsPartial)
	assert.False(t, completed.IsEstimate)
	assert.Greater(t, total, 10_000.0)
	assert.Less(t, total, 50_000.0)
}

func TestAnEstimateShowsWhenFlowsBeganToFail(t *testing.T) {
	index := &fakeIndex{failFrom: 45 * time.Minute}
	index.add(0, checkout, schema.Completed, scattered(newRandom(), 400_000, 1, 0, time.Hour))
	report := index.count(t, 1, checkout)
	failed, total := sum(report, checkout, inspect.Failed)
	assert.True(t, failed.IsEstimate)
	assert.InEpsilon(t, 100_000, total, 0.2)
	assert.Zero(t, failed.Buckets[44])
	assert.Positive(t, failed.Buckets[46])
	assert.Len(t, report.Streaks, 1)
}

func TestIdleTenantsCostNoSample(t *testing.T) {
	index := &fakeIndex{failFrom: time.Minute}
	for queue := 0; queue < 10_000; queue += 1_000 {
		index.add(queue, checkout, schema.Completed, []time.Duration{time.Hour})
	}
	report := index.count(t, 10_000, checkout, "mail")
	assert.Empty(t, report.Skipped)
	failed, total := sum(report, checkout, inspect.Failed)
	assert.Equal(t, 10.0, total)
	assert.False(t, failed.IsEstimate || failed.IsPartial)
	assert.Len(t, report.Streaks, 1)
}

func TestBusyTenantsAreSampled(t *testing.T) {
	const tenants = 10_000
	random := newRandom()
	index := &fakeIndex{failFrom: 30 * time.Minute}
	for queue := range tenants {
		index.add(queue, checkout, schema.Completed, scattered(random, 100, 1, 0, time.Hour))
	}
	report := index.count(t, tenants, checkout)
	require.NotEmpty(t, report.Skipped)
	for _, outcome := range []inspect.Outcome{inspect.Completed, inspect.Failed} {
		series, total := sum(report, checkout, outcome)
		assert.True(t, series.IsEstimate)
		assert.InEpsilon(t, 50*len(report.Counts), total, 0.2)
	}
	assert.Len(t, report.Streaks, 1)
}

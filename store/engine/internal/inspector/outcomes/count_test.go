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
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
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

// A fakeIndex is a due index of a million jobs that takes no time to write.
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
			ends := f.ends[r]
			first := sort.Search(len(ends), func(n int) bool { return start.Add(ends[n]).UnixMicro() >= values[3].(int64) })
			for taken := range min(read.Limit, len(ends)-first) {
				n := first + taken
				if read.Descending {
					n = len(ends) - 1 - taken
				}
				row := r.lookUp(start.Add(ends[n]).UnixMicro())
				row.Number = uint64(n + 1)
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
func sum(report inspect.OutcomeReport, trigger string, outcome inspect.Outcome) (all inspect.OutcomeSeries, total int) {
	for key, counts := range report.Counts {
		if key.Trigger != trigger || counts == nil {
			continue
		}
		all.Add(&counts[outcome])
	}
	return all, all.Total()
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

func TestJobsBelowTheBoundAreCountedExactly(t *testing.T) {
	ends := scattered(newRandom(), 9_900, 100, 0, time.Hour)
	var want inspect.OutcomeSeries
	for _, end := range ends {
		want.Buckets[end/time.Minute]++
	}
	index := &fakeIndex{}
	index.add(0, "mail", schema.Completed, slices.Concat([]time.Duration{-time.Microsecond}, ends, []time.Duration{time.Hour + time.Microsecond}))
	got, _ := sum(index.count(t, 1, "mail"), "mail", inspect.Completed)
	assert.Equal(t, want, got)
}

func TestBusyKindHasItsLatestJobsAndAllItsFailures(t *testing.T) {
	random := newRandom()
	index := &fakeIndex{}
	index.add(0, "mail", schema.Completed, scattered(random, 100_000, 20, 0, time.Hour))
	index.add(0, "mail", schema.Quarantined, scattered(random, 7, 1, 0, time.Hour))
	report := index.count(t, 1, "mail")

	completed, total := sum(report, "mail", inspect.Completed)
	assert.True(t, completed.IsPartial)
	assert.InDelta(t, occurrence.MaxCount, total, 10)
	assert.Zero(t, completed.Buckets[0])
	assert.Positive(t, completed.Buckets[inspect.OutcomeBuckets-1])

	failed, total := sum(report, "mail", inspect.Failed)
	assert.Equal(t, 7, total)
	assert.False(t, failed.IsPartial)
}

func TestSmallTenantsAreExactBesideALargeOne(t *testing.T) {
	const small = 600
	random := newRandom()
	index := &fakeIndex{}
	for queue := range small {
		index.add(queue, "mail", schema.Completed, scattered(random, 17, 1, 0, time.Hour))
	}
	index.add(small, "mail", schema.Completed, scattered(random, 100_000, 1, 0, time.Hour))
	for key, counts := range index.count(t, small+1, "mail").Counts {
		completed := counts[inspect.Completed]
		if key.Scope == tenant(small) {
			assert.True(t, completed.IsPartial)
			assert.Greater(t, completed.Total(), 5_000)
		} else {
			assert.False(t, completed.IsPartial)
			assert.Equal(t, 17, completed.Total())
		}
	}
}

func TestCutFlowsMayHaveMoreFailures(t *testing.T) {
	index := &fakeIndex{failFrom: 45 * time.Minute}
	index.add(0, checkout, schema.Completed, scattered(newRandom(), 100_000, 1, 0, time.Hour))
	report := index.count(t, 1, checkout)
	failed, total := sum(report, checkout, inspect.Failed)
	assert.True(t, failed.IsPartial)
	assert.InDelta(t, occurrence.MaxCount, total, 10)
	completed, total := sum(report, checkout, inspect.Completed)
	assert.True(t, completed.IsPartial)
	assert.Zero(t, total)
	assert.Len(t, report.Streaks, 1)
}

func TestIdleTenantsCostNoRows(t *testing.T) {
	index := &fakeIndex{failFrom: time.Minute}
	for queue := 0; queue < 10_000; queue += 1_000 {
		index.add(queue, checkout, schema.Completed, []time.Duration{time.Hour})
	}
	report := index.count(t, 10_000, checkout, "mail")
	assert.Empty(t, report.Skipped)
	failed, total := sum(report, checkout, inspect.Failed)
	assert.Equal(t, 10, total)
	assert.False(t, failed.IsPartial)
	assert.Len(t, report.Streaks, 1)
}

func TestTooManyBusyTenantsAreSkipped(t *testing.T) {
	const tenants = 10_000
	random := newRandom()
	index := &fakeIndex{failFrom: 30 * time.Minute}
	for queue := range tenants {
		index.add(queue, checkout, schema.Completed, scattered(random, 20, 1, 0, time.Hour))
	}
	report := index.count(t, tenants, checkout)
	require.NotEmpty(t, report.Skipped)
	failed, total := sum(report, checkout, inspect.Failed)
	assert.True(t, failed.IsPartial)
	assert.Positive(t, total)
	assert.Len(t, report.Streaks, 1)
}

package outcomes

import (
	"context"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"sort"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/internal/testing/harness/tier"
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
	ends      map[dueRange][]time.Duration      // after start, sorted; a job's number is its place plus 1
	failFrom  time.Duration                     // flows that end from then on have failed; 0 is never
	hasFailed func(queue int64, place int) bool // chooses further failed flows; can be nil
	rows      int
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
				if (f.failFrom > 0 && ends[n] >= f.failFrom) || (f.hasFailed != nil && f.hasFailed(r.Queue, n)) {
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
		all.Add(&counts[outcome])
	}
	for _, n := range all.Buckets {
		total += n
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
	want := inspect.OutcomeSeries{Counted: len(ends)}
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

// A population gives each tenant its jobs in an hour.
type population struct {
	name           string
	tenants, kinds int
	jobsOf         func(random *rand.Rand, queue int) int
	batch          int // jobs that end together
}

func fewLarge(large, jobsOfLarge, jobsOfSmall int) func(*rand.Rand, int) int {
	return func(_ *rand.Rand, queue int) int {
		if queue < large {
			return jobsOfLarge
		}
		return jobsOfSmall
	}
}

func zipf(largest int) func(*rand.Rand, int) int {
	return func(_ *rand.Rand, queue int) int { return largest / (queue + 1) }
}

func logNormal(median float64) func(*rand.Rand, int) int {
	return func(random *rand.Rand, _ int) int { return int(min(median*math.Exp(2*random.NormFloat64()), 100_000)) }
}

var unequalPopulations = []population{
	{"one giant", 2_000, 1, fewLarge(1, 150_000, 7), 1},
	{"one giant among few", 300, 1, fewLarge(1, 150_000, 60), 1},
	{"some large", 1_500, 1, fewLarge(20, 5_000, 20), 1},
	{"zipf", 1_000, 1, zipf(40_000), 1},
	{"zipf with a long tail", 3_000, 1, zipf(30_000), 1},
	{"zipf of several kinds", 300, 8, zipf(6_000), 1},
	{"zipf in batches", 500, 1, zipf(40_000), 3},
	{"log-normal", 1_500, 1, logNormal(15), 1},
	{"more than are read", 6_000, 1, zipf(20_000), 1},
}

// fill adds steady traffic of jobs or flows to an index, and returns the true numbers of each kind. Half of the flows
// of every tenth tenant fail, and so does one in a hundred of the others.
func (p population) fill(index *fakeIndex, random *rand.Rand, hasFlows bool) map[string]*[inspect.NumOutcomes]float64 {
	hasFailed := func(queue int64, n int) bool { return hasFlows && (n%100 == 99 || (queue%10 == 3 && n%2 == 1)) }
	index.hasFailed = hasFailed
	truths := map[string]*[inspect.NumOutcomes]float64{}
	for kind := range p.kinds {
		trigger := fmt.Sprint("kind-", kind)
		if hasFlows {
			trigger = jobstep.FlowTrigger(trigger)
		}
		truth := new([inspect.NumOutcomes]float64)
		truths[trigger] = truth
		for rank, queue := range random.Perm(p.tenants) {
			ends := scattered(random, p.jobsOf(random, rank), p.batch, 0, time.Hour)
			index.add(queue, trigger, schema.Completed, ends)
			for n := range ends {
				if hasFailed(int64(queue), n) {
					truth[inspect.Failed]++
				} else {
					truth[inspect.Completed]++
				}
			}
		}
	}
	return truths
}

func TestTotalsOfUnequalTenantsAreTrue(t *testing.T) {
	tier.Slow(t)
	seeds := uint64(2)
	if tier.IsThorough() {
		seeds = 20
	}
	for _, p := range unequalPopulations {
		t.Run(p.name, func(t *testing.T) {
			var totals, estimates int
			var worstError, leastShare = 0.0, 1.0
			for seed := range seeds {
				index := &fakeIndex{}
				truths := p.fill(index, rand.New(rand.NewPCG(seed, 1)), seed%2 == 1)
				report := index.count(t, p.tenants, slices.Sorted(maps.Keys(truths))...)
				for trigger, truth := range truths {
					for _, outcome := range []inspect.Outcome{inspect.Completed, inspect.Failed} {
						series, _ := sum(report, trigger, outcome)
						series.IsPartial = series.IsPartial || len(report.Skipped) > 0
						total, want := series.Total(), truth[outcome]
						about := fmt.Sprintf("seed %d, %s, outcome %d: %+v for %.0f", seed, trigger, outcome, total, want)
						switch {
						case total.IsEstimate && total.IsPartial:
							assert.LessOrEqual(t, total.Jobs, 1.2*want, about)
						case total.IsEstimate: // the console's rounding can add a twentieth
							assert.InEpsilon(t, want, total.Jobs, 0.2, about)
							worstError = max(worstError, math.Abs(total.Jobs/want-1))
							estimates++
						case total.IsPartial:
							assert.LessOrEqual(t, total.Jobs, want, about)
						default:
							assert.Equal(t, want, total.Jobs, about)
						}
						if outcome == inspect.Completed {
							leastShare = min(leastShare, total.Jobs/want)
						}
						if want > 0 {
							totals++
						}
					}
				}
			}
			t.Logf("%d of %d totals are plain estimates, at most %.0f%% off. At least %.0f%% of the completed are shown.",
				estimates, totals, 100*worstError, 100*leastShare)
		})
	}
}

func TestFailuresOfOtherTenantsAreMarkedAsBorrowed(t *testing.T) {
	random := newRandom()
	index := &fakeIndex{hasFailed: func(queue int64, place int) bool { return queue%10 == 3 && place >= 20 }}
	for queue := range 500 {
		index.add(queue, checkout, schema.Completed, scattered(random, 30, 1, 0, time.Hour))
	}
	report := index.count(t, 500, checkout)
	var borrowers int
	for queue := range 500 {
		failed := report.Counts[inspect.QueueTrigger{Scope: tenant(queue), Trigger: checkout}][inspect.Failed]
		if queue%10 != 3 && slices.Max(failed.Buckets[:]) > 0 {
			borrowers++
			assert.True(t, failed.IsBorrowed)
			assert.Zero(t, failed.Counted)
		}
	}
	assert.Positive(t, borrowers)
}

func TestLargeTenantIsEstimatedAndNotOnlyBounded(t *testing.T) {
	random := newRandom()
	index := &fakeIndex{}
	for queue := range 2_000 {
		index.add(queue, "mail", schema.Completed, scattered(random, 7, 1, 0, time.Hour))
	}
	index.add(2_000, "mail", schema.Completed, scattered(random, 100_000, 1, 42*time.Minute, 18*time.Minute))
	series, _ := sum(index.count(t, 2_001, "mail"), "mail", inspect.Completed)
	assert.False(t, series.Total().IsPartial)
	assert.InEpsilon(t, 114_000, series.Total().Jobs, 0.2)
}

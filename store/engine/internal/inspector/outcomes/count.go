package outcomes

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// A driver can't count, so each job costs a row. Count spends a budget of rows in four steps:
//
//  1. It reads the first row of each range in the period, where a range is one phase of a kind in a queue. An empty
//     range costs no row, so idle tenants are free. If too many tenants are busy, it skips the remaining ones. The
//     kinds take turns, so each kind has some tenants that were read.
//  2. It looks for streaks of failed flows. They come this early because they must not depend on what is left.
//  3. It reads on in all ranges that have more rows, with equal shares. So a small range, such as the quarantined jobs
//     of a busy kind, is counted exactly beside a large one.
//  4. It estimates the rest of the large ranges from samples: see estimate.go.
//
// No row is counted twice, and each count that lacks a row says so. The reads don't share a snapshot, so a job that is
// retried or pruned meanwhile can be in two counts or in none.

const (
	// maxRows is the budget, including the rows of the queues. It is below the 25,000 rows with which an overview
	// counts backlogs, so that this part at most doubles the overview's cost.
	maxRows = 20_000

	// minJobRows is left for jobs however many queues there are. An overview then reads several rows for each queue.
	minJobRows = 8_000

	triggersPerRead = 200   // in the first step
	maxRowsPerRead  = 4_000 // in the third step, because the row of a failed flow has its error
)

var (
	phasesOfFlows = []schema.Phase{schema.Completed, schema.Completed + schema.Pruned, schema.Cancelled, schema.Cancelled + schema.Pruned}
	phasesOfJobs  = append([]schema.Phase{schema.Quarantined}, phasesOfFlows...) // a flow is held instead
)

// A counter is one call of [Count].
type counter struct {
	db     *meteredReader
	budget int
	period period
	report inspect.OutcomeReport
}

// A meteredReader counts the rows that it reads.
type meteredReader struct {
	driver.Reader
	rows int
}

// Read implements [driver.Reader].
func (m *meteredReader) Read(ctx context.Context, reads ...*driver.Read) error {
	err := m.Reader.Read(ctx, reads...)
	for _, read := range reads {
		m.rows += read.Found.Len()
	}
	return err
}

// Count implements [inspect.Reader.CountOutcomes]. queues has the keys of all queues.
func Count(ctx context.Context, db driver.Reader, queues map[countersign.Scope]int64, req inspect.CountOutcomes) (inspect.OutcomeReport, error) {
	c := &counter{
		db:     &meteredReader{Reader: db},
		budget: max(maxRows-len(queues), minJobRows),
		period: period{req.Since.UnixMicro(), req.Until.UnixMicro() + 1},
		report: inspect.OutcomeReport{
			Counts:  map[inspect.QueueTrigger]*inspect.OutcomeCounts{},
			Skipped: map[inspect.QueueTrigger]bool{},
		},
	}
	open, err := c.findBusyRanges(ctx, queues, inSampleOrder(req.Triggers, queues))
	if err != nil {
		return inspect.OutcomeReport{}, err
	}
	if err := c.findStreaks(ctx, open, req.StreakLength); err != nil {
		return inspect.OutcomeReport{}, err
	}
	open, err = c.countExactly(ctx, open)
	if err != nil {
		return inspect.OutcomeReport{}, err
	}
	if err := c.estimate(ctx, open); err != nil {
		return inspect.OutcomeReport{}, err
	}
	return c.report, nil
}

func (c *counter) rowsLeft() int { return c.budget - c.db.rows }

// inSampleOrder returns the triggers whose queues exist. The kinds take turns, and the tenants of a kind are shuffled,
// because their names and ages can go with their sizes. The order is the same each time, so estimates don't jump.
func inSampleOrder(triggers []inspect.QueueTrigger, queues map[countersign.Scope]int64) []inspect.QueueTrigger {
	type shuffled struct {
		inspect.QueueTrigger
		hash uint64
	}
	var all []shuffled
	for _, t := range triggers {
		if key, exists := queues[t.Scope]; exists {
			all = append(all, shuffled{t, uint64(key) * 0x9e3779b97f4a7c15}) // Fibonacci hashing
		}
	}
	slices.SortStableFunc(all, func(a, b shuffled) int { return cmp.Compare(a.hash, b.hash) })
	ordered := make([]inspect.QueueTrigger, len(all))
	for i, t := range all {
		ordered[i] = t.QueueTrigger
	}
	return roundRobin(ordered, func(t inspect.QueueTrigger) string { return t.Trigger })
}

// roundRobin returns the first item of each group, then the second one of each, and so on.
func roundRobin[T any, G comparable](items []T, groupOf func(T) G) []T {
	var rounds [][]T
	taken := map[G]int{}
	for _, item := range items {
		group := groupOf(item)
		round := taken[group]
		taken[group]++
		if round == len(rounds) {
			rounds = append(rounds, nil)
		}
		rounds[round] = append(rounds[round], item)
	}
	return slices.Concat(rounds...)
}

// findBusyRanges is the first step. It returns a span for each range that can have more rows.
func (c *counter) findBusyRanges(ctx context.Context, queues map[countersign.Scope]int64, triggers []inspect.QueueTrigger) ([]*span, error) {
	var open []*span
	for some := range slices.Chunk(triggers, triggersPerRead) {
		if c.db.rows >= c.budget/5 {
			for _, t := range some {
				c.report.Skipped[t] = true
			}
			continue
		}
		var spans []*span
		for _, t := range some {
			c.report.Counts[t] = nil
			spans = append(spans, c.wholeSpans(t, queues[t.Scope])...)
		}
		if err := c.advance(ctx, spans, 1); err != nil {
			return nil, err
		}
		open = append(open, openSpans(spans)...)
	}
	return open, nil
}

// wholeSpans returns a span of the whole period for each range of a trigger.
func (c *counter) wholeSpans(t inspect.QueueTrigger, queue int64) []*span {
	phases := phasesOfJobs
	if jobstep.IsFlow(t.Trigger) {
		phases = phasesOfFlows
	}
	spans := make([]*span, len(phases))
	for i, phase := range phases {
		p := c.period
		if phase == schema.Cancelled { // a job that was cancelled while it ran can stand at the end of its lease
			p.end += occurrence.MaxLease.Microseconds()
		}
		spans[i] = newSpan(dueRange{schema.QueueTriggerKey{Queue: queue, Trigger: t.Trigger}, phase}, t.Scope, p)
	}
	return spans
}

// findStreaks is the second step. open has each range of flows with a row in the period.
func (c *counter) findStreaks(ctx context.Context, open []*span, length int) error {
	search := streakSearch{db: c.db, scopes: map[int64]countersign.Scope{}, since: c.period.start, length: length}
	var ranges []dueRange
	for _, s := range open {
		if jobstep.IsFlow(s.Trigger) && slices.Contains(phasesOfStreaks, s.phase) {
			search.scopes[s.Queue] = s.scope
			ranges = append(ranges, s.dueRange)
		}
	}
	found, err := search.find(ctx, ranges)
	for _, failed := range found {
		c.report.Streaks = append(c.report.Streaks, search.streakOf(failed))
	}
	return err
}

// countExactly is the third step. It returns the spans that can still have more rows.
func (c *counter) countExactly(ctx context.Context, open []*span) ([]*span, error) {
	open = slices.DeleteFunc(open, (*span).hasPrunedFlows) // more of their rows would tell nothing new
	keptForSamples := c.budget * 2 / 5
	for len(open) > 0 {
		limit := min(c.rowsLeft()-keptForSamples, maxRowsPerRead) / len(open)
		if limit < 1 {
			break
		}
		if err := c.advance(ctx, open, limit); err != nil {
			return nil, err
		}
		open = openSpans(open)
	}
	return open, nil
}

// countsOf returns the counts of a span's trigger.
func (c *counter) countsOf(s *span) *inspect.OutcomeCounts {
	t := inspect.QueueTrigger{Scope: s.scope, Trigger: s.Trigger}
	if c.report.Counts[t] == nil {
		c.report.Counts[t] = &inspect.OutcomeCounts{}
	}
	return c.report.Counts[t]
}

// count adds a job that was read to its bucket.
func (c *counter) count(s *span, job endedJob) {
	if job.endedAt < c.period.start || job.endedAt >= c.period.end {
		return
	}
	counts := c.countsOf(s)
	if s.hasPrunedFlows() {
		counts[inspect.Completed].IsPartial = true
		counts[inspect.Failed].IsPartial = true
		return
	}
	outcome := s.outcome()
	if job.isFailedFlow {
		outcome = inspect.Failed
	}
	bucket := (job.endedAt - c.period.start) * inspect.OutcomeBuckets / c.period.length()
	counts[outcome].Buckets[bucket]++
	counts[outcome].Counted++
}
